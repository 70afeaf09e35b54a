//! `vltava backup list` and `verify`. They read the store directly, and never write to it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::json;
use vltava_base::telemetry::metrics::StoreMetrics;
use vltava_findings::text::{plain_list, plural};
use vltava_metadata::records::MetadataRecord;
use vltava_metadata::time;
use vltava_objects::object_store::{
    ObjectStores, StoreConfig, StoreUrl, parse_endpoint, read_keys,
};
use vltava_protocol::ids::{StoreKeyId, TopicId};
use vltava_remote::catalog::{Catalog, Defect, Segments};
use vltava_remote::manifest::{ReadError, Required};
use vltava_remote::names::PointId;
use vltava_remote::store::{Store, StoreError};

use super::PointJson;
use crate::progress::Progress;
use crate::{CommandError, output};

const SEGMENTS_UNREAD: &str =
    "note: only the names and sizes of the remote segments were checked; --remote also reads them";

/// Options of the commands that read a store.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// The `store.url` of the cluster, followed by its id if several clusters use that store. Credentials
    /// come from the environment.
    #[arg(long, value_name = "URL")]
    from: String,
    /// The server of the store, as in `store.endpoint`.
    #[arg(long, value_name = "URL", env = "VLTAVA_STORE_ENDPOINT", hide_env_values = true)]
    endpoint: Option<String>,
    /// The certificate authorities of that server, as in `store.ca.file`.
    #[arg(long, value_name = "FILE", env = "VLTAVA_STORE_CA_FILE")]
    ca_file: Option<String>,
    /// The keys of the backup, as in `store.key.file`.
    #[arg(long, value_name = "FILE", env = "VLTAVA_STORE_KEY_FILE")]
    key_file: Option<String>,
    /// Also accept points that are not encrypted, although there is a key.
    #[arg(long)]
    accept_unencrypted: bool,
    /// Print JSON instead of tables.
    #[arg(long)]
    json: bool,
}

/// A restore point with the result of its check.
#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    id: PointJson,
    #[serde(skip)]
    point: PointId,
    /// The object that is missing, is corrupt, or cannot be checked.
    damage: Option<String>,
    #[serde(skip)]
    defect: Option<Defect>,
    /// The partitions that make it incomplete. Only `verify` reads them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stale: Vec<String>,
}

impl Row {
    fn new(point: PointId, defect: Option<Defect>) -> Self {
        let damage = defect.as_ref().and_then(Defect::error).map(ToString::to_string);
        let id = PointJson { complete: defect.is_none(), ..PointJson::of(point) };
        Self { id, point, damage, defect, stale: Vec::new() }
    }

    /// Whether the manifests of the point can be read.
    fn is_readable(&self) -> bool {
        match &self.defect {
            Some(Defect::Damaged(_)) => false,
            Some(Defect::Unchecked(error)) => !error.is_undecryptable(),
            _ => true,
        }
    }
}

pub(super) async fn list(args: &SourceArgs) -> Result<(), CommandError> {
    let (url, store, stores) = open(args).await?;
    let mut catalog = catalog(&*store, stores, args).await.map_err(CommandError::failed)?;
    let rows = check_points(&mut catalog, &*store).await.map_err(CommandError::failed)?;
    if args.json {
        return output::json(&json!({ "url": url, "points": rows }));
    }
    print(&format!("{url}: {}", plural(rows.len(), "restore point")), &rows)
}

pub(super) async fn verify(args: &SourceArgs, reads_remote: bool) -> Result<(), CommandError> {
    let (url, store, stores) = open(args).await?;
    let mut catalog = catalog(&*store, stores.clone(), args).await.map_err(CommandError::failed)?;
    let (mut rows, mut errors) =
        read_all(&mut catalog, &store, reads_remote).await.map_err(CommandError::failed)?;
    let undecryptable = errors.iter().find(|error| error.is_undecryptable()).cloned();
    errors.retain(|error| !error.is_undecryptable());
    let damaged: Vec<_> = errors.iter().map(ToString::to_string).collect();
    let are_all_unencrypted = errors.iter().all(|error| matches!(error, ReadError::Unencrypted(_)));
    let needed = catalog.needed_keys();
    let all = rows.len();
    let usable = rows.iter().filter(|row| row.id.complete).count();
    let printed = if args.json {
        let keys: Vec<_> = needed.iter().map(ToString::to_string).collect();
        output::json(
            &json!({ "url": url, "points": rows, "damaged_objects": damaged, "needed_keys": keys }),
        )
    } else {
        rows.retain(|row| !row.id.complete);
        let title =
            format!("{url}: {}, {usable} complete and intact", plural(all, "restore point"));
        let mut notes = key_lines(&needed, &stores);
        if catalog.has_segments && !reads_remote {
            notes.push(SEGMENTS_UNREAD.to_owned());
        }
        print(&title, &rows)
            .and_then(|()| damaged.iter().chain(&notes).try_for_each(|it| output::line(it)))
    };
    // A closed output counts as a success, so it must not hide these.
    if let Some(error) = undecryptable {
        return Err(CommandError::Failed(format!("the backup is not verified: {error}")));
    }
    if !damaged.is_empty() && are_all_unencrypted {
        return Err(CommandError::failed(
            "some points are not encrypted. If they are all from before the cluster had a key, add \
             --accept-unencrypted",
        ));
    }
    if !damaged.is_empty() {
        return Err(CommandError::Failed(format!(
            "the backup has {}. If its cluster is running, `vltava backup now --full` takes a point that \
             depends on no earlier one. That does not replace objects under data/, of which only the first \
             missing one of each point is shown",
            plural(damaged.len(), "missing or damaged object")
        )));
    }
    if usable == 0 {
        return Err(CommandError::failed("the backup has no complete restore point"));
    }
    printed
}

/// One line for each key that the backup needs, or that the file has.
fn key_lines(needed: &BTreeSet<StoreKeyId>, stores: &ObjectStores) -> Vec<String> {
    let known: Vec<_> = stores.keys.ids().collect();
    let in_file = (1..).zip(&known).map(|(number, id)| {
        let state = if needed.contains(id) { "needed" } else { "not needed by these points" };
        format!("key {id}: {state} (number {number} in the file)")
    });
    let missing = needed.iter().filter(|id| !known.contains(id));
    in_file
        .chain(missing.map(|id| format!("key {id}: needed, and missing from --key-file")))
        .collect()
}

/// Parses `--from`. An error of clap would quote the value, which may contain credentials.
pub(crate) fn parse_url(text: &str) -> Result<StoreUrl, CommandError> {
    text.parse::<StoreUrl>()
        .map_err(|reason| CommandError::Usage(format!("invalid --from: {reason}")))
}

/// Like [`parse_url`], but a directory may be relative to the working directory.
fn parse_local_url(text: &str) -> Result<StoreUrl, CommandError> {
    if text.contains("://") || Path::new(text).is_absolute() {
        return parse_url(text);
    }
    let path = Path::new(text).canonicalize();
    let path = path.map_err(|error| CommandError::Usage(format!("invalid --from: {error}")))?;
    parse_url(&path.to_string_lossy())
}

/// Returns the URL of one cluster's backup, its store, and what opens those of its sources.
async fn open(
    args: &SourceArgs,
) -> Result<(String, Arc<dyn Store>, Arc<ObjectStores>), CommandError> {
    // As in the settings of a node, an empty value counts as not set.
    let [endpoint, ca_file, key_file] = [&args.endpoint, &args.ca_file, &args.key_file]
        .map(|value| value.as_deref().filter(|it| !it.is_empty()));
    let endpoint = endpoint.map(parse_endpoint).transpose();
    let endpoint =
        endpoint.map_err(|reason| CommandError::Usage(format!("invalid --endpoint: {reason}")))?;
    let config = StoreConfig {
        endpoint,
        ca_file: ca_file.map(PathBuf::from),
        key_file: key_file.map(PathBuf::from),
        ..StoreConfig::default()
    };
    let keys = read_keys(&config)
        .map_err(|error| CommandError::Usage(format!("invalid --key-file: {error}")))?;
    let stores = ObjectStores::new(config, keys, StoreMetrics::default());
    let url = stores.resolve(&parse_local_url(&args.from)?).await.map_err(CommandError::failed)?;
    Ok((url.to_string(), stores.open(&url), stores))
}

async fn catalog<'a>(
    store: &'a dyn Store,
    stores: Arc<ObjectStores>,
    args: &SourceArgs,
) -> Result<Catalog<'a>, ReadError> {
    let required = Required::by(&store.keyring(), args.accept_unencrypted);
    let mut catalog = Catalog::list(store, required).await?;
    catalog.open_source = Box::new(move |url: &str| {
        Ok(stores.open(&url.parse::<StoreUrl>().map_err(|it| StoreError::Failed(it.into()))?))
    });
    Ok(catalog)
}

/// Returns one row for each point of the catalog, in its order, unless the point has expired meanwhile.
async fn check_points(catalog: &mut Catalog<'_>, store: &dyn Store) -> Result<Vec<Row>, ReadError> {
    let mut rows = Vec::new();
    let mut bar = Progress::items(catalog.points.len() as u64, "points");
    catalog.read_all_references().await?;
    for id in catalog.points.clone() {
        rows.push(Row::new(id, catalog.defect(id, None).await?));
        bar.add(1);
    }
    drop(bar);
    // An expired point looks damaged. It loses its manifest before the other objects that it needs.
    if rows.iter().any(|row| row.damage.is_some()) {
        let remaining = Catalog::list(store, Required::default()).await?.points;
        rows.retain(|row| remaining.binary_search(&row.point).is_ok());
    }
    let expired = catalog.points.len() - rows.len();
    if expired > 0 {
        output::warn(&format!("{} expired during the check", plural(expired, "restore point")));
    }
    Ok(rows)
}

/// Reads all manifests and packs, and the remote segments if `reads_remote` is set. Returns the points, and
/// an error for each object that cannot be read.
async fn read_all(
    catalog: &mut Catalog<'_>,
    store: &Arc<dyn Store>,
    reads_remote: bool,
) -> Result<(Vec<Row>, Vec<ReadError>), ReadError> {
    let mut segments = reads_remote.then(Segments::default);
    let total = catalog.objects.values().copied().fold(0, u64::saturating_add);
    let bar = Mutex::new(Progress::bytes(total));
    let mut damaged = catalog.verify(segments.as_mut(), &|bytes| bar.lock().add(bytes)).await?;
    drop(bar);
    if let Some(segments) = segments {
        let bar = Mutex::new(Progress::bytes(segments.bytes()));
        let progress = |bytes| bar.lock().add(bytes);
        damaged.extend(catalog.verify_segments(store.clone(), segments, &progress).await?);
    }
    let mut rows = check_points(catalog, &**store).await?;
    if rows.len() < catalog.points.len() {
        // If a remaining point needs one of these objects, its row has a defect.
        damaged.retain(|error| !matches!(error, ReadError::Store(StoreError::NotFound(_))));
    }
    let mut names = BTreeMap::<TopicId, String>::new();
    for row in rows.iter_mut().filter(|row| !row.point.is_complete && row.is_readable()) {
        let stale = catalog.state(row.point).await?.stale;
        // Only the whole chain has the names.
        if stale.iter().any(|key| !names.contains_key(&key.topic)) {
            for record in catalog.read(row.point).await?.metadata {
                if let MetadataRecord::TopicState { id, name, .. } = record {
                    names.insert(id, name);
                }
            }
        }
        row.stale.extend(stale.iter().map(|key| match names.get(&key.topic) {
            Some(name) => format!("{name}-{}", key.partition),
            None => key.to_string(),
        }));
    }
    for error in rows.iter().filter_map(|row| row.defect.as_ref()?.error()) {
        if !damaged.contains(error) {
            damaged.push(error.clone());
        }
    }
    Ok((rows, damaged))
}

fn print(title: &str, rows: &[Row]) -> Result<(), CommandError> {
    output::line(title)?;
    if rows.is_empty() {
        return Ok(());
    }
    let cells = rows.iter().map(|Row { id, defect, stale, .. }| {
        let state = match defect {
            None => "complete".to_owned(),
            Some(Defect::Stale) if !stale.is_empty() => {
                format!("incomplete: {}", plain_list(stale))
            }
            Some(defect) => defect.to_string(),
        };
        vec![id.point.clone(), time::show(id.time), id.generation.clone(), state]
    });
    output::table(&["POINT", "TIME", "GENERATION", "STATE"], cells.collect())
}
