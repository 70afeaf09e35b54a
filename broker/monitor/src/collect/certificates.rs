//! The problems of a node's certificates: expiry, and files that have changed but cannot be used.

use vltava_findings::health::{HealthProblem, ProblemKind};
use vltava_findings::text::{duration, plural};
use vltava_protocol::ids::Timestamp;
use vltava_security::tls::{Role, Summary, TlsFiles};

/// How long before its expiry a certificate is a problem, at most.
const WARNING_MS_MAX: i64 = 30 * 86_400_000;

pub(super) fn problems(files: &TlsFiles, now: Timestamp) -> Vec<HealthProblem> {
    let rejections = files.rejections().into_iter().map(|rejection| HealthProblem {
        kind: ProblemKind::CertificateNotReloaded,
        line: format!(
            "the previous content of {} stays in use: {}",
            rejection.setting, rejection.reason
        ),
    });
    expiry(&files.summaries(), now).into_iter().chain(rejections).collect()
}

/// One problem at most, about the most urgent certificate.
fn expiry(all: &[Summary], now: Timestamp) -> Option<HealthProblem> {
    let mut essential = all.iter().filter(|it| it.role.is_essential());
    if let Some(reason) = essential.find_map(|it| it.check_validity(now).err()) {
        let line = format!("{reason}: clients cannot connect with TLS");
        return Some(HealthProblem { kind: ProblemKind::CertificateInvalid, line });
    }
    let due = all.iter().filter(|it| is_due(it.valid_from(), it.expiry(), now));
    // One that has expired without effect must not hide one that still will.
    let first =
        due.clone().min_by_key(|it| (it.expiry() <= now, !it.role.is_essential(), it.expiry()))?;
    let Summary { role, file, subject, .. } = first;
    let when = match first.expiry().0 - now.0 {
        ..=0 => "expired".to_owned(),
        left_ms => format!("expires in {},", duration(left_ms)),
    };
    let effect = match role {
        Role::Node | Role::Issuer => "clients will then be unable to connect",
        Role::Chain => "clients that need it cannot connect after that",
        Role::ClientAuthority => "replace it, and the certificates that it has issued",
    };
    let more = match due.count() - 1 {
        0 => String::new(),
        more => format!(" (and {})", plural(more, "more certificate")),
    };
    let time = first.last_valid_time();
    let line = format!("the certificate of {subject} in {file} {when} at {time}{more}: {effect}");
    Some(HealthProblem { kind: ProblemKind::CertificateExpiring, line })
}

/// Automatic renewal usually starts when a third of the lifetime is left, so it has failed at a quarter.
fn is_due(valid_from: Timestamp, expiry: Timestamp, now: Timestamp) -> bool {
    expiry.0 - now.0 <= WARNING_MS_MAX.min((expiry.0 - valid_from.0) / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_starts_weeks_before_but_after_an_automatic_renewal() {
        for (lifetime_h, left_h, expected) in [
            (365 * 24, 31 * 24, false),
            (365 * 24, 29 * 24, true),
            (90 * 24, 29 * 24, false),
            (90 * 24, 22 * 24, true),
            (24, 8, false),
            (24, 5, true),
            (24, -1, true),
        ] {
            let [from, expiry, now] =
                [0, lifetime_h, lifetime_h - left_h].map(|h| Timestamp(h * 3_600_000));
            assert_eq!(is_due(from, expiry, now), expected, "{left_h} of {lifetime_h} hours");
        }
    }
}
