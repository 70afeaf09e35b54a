//! The error for a file in another format has a command, and that command converts the file.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use vltava_base::clock::Clock;
use vltava_metadata::config::listeners::ClientAuth;
use vltava_security::tls::{TlsError, TlsFiles};
use vltava_tests::harness::{Tested, paths, process};

const DEADLINE: Duration = Duration::from_mins(2);
/// Answers the questions for passwords. Without a terminal, both programs read their input.
const PRELUDE: &str = "set -e; printf 'secret\\nsecret\\nsecret\\n' > answers
    keytool() { command keytool \"$@\" < answers; }
    openssl() { setsid -w openssl \"$@\" < answers; }";
const FILES: &str = "
    new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:$1 -nodes -subj /CN=broker \
        -addext subjectAltName=DNS:broker.example -keyout $2.key -out $2.crt; }
    new P-256 tls; new P-521 p521
    openssl pkcs12 -export -inkey tls.key -in tls.crt -passout pass:secret -out 'my store.p12'
    openssl pkcs12 -export -legacy -inkey tls.key -in tls.crt -passout pass:secret -out old.p12
    keytool -importkeystore -srckeystore old.p12 -destkeystore keys.jks -deststoretype JKS
    keytool -importcert -noprompt -file tls.crt -keystore trust.jks -storetype JKS
    openssl pkey -in tls.key -aes128 -passout pass:secret | cat - tls.crt > encrypted
    openssl ec -in tls.key -aes128 -passout pass:secret -out traditional.key
    openssl pkey -in tls.key -outform DER -out key.der
    openssl x509 -in tls.crt -outform DER -out crt.der
    openssl crl2pkcs7 -nocrl -certfile tls.crt -out text.p7b
    openssl crl2pkcs7 -nocrl -certfile tls.crt -outform DER -out binary.p7b";

pub(super) fn suggested_commands_convert_certificate_files() -> Tested {
    let scratch = paths::fresh("formats")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let (dir, _entered) = (scratch.path(), runtime.enter());
    shell(dir, FILES)?;
    // The keystore, then the truststore. The star marks the file to convert.
    for (keystore, truststore) in [
        ("my store.p12*", "tls.crt"),
        ("old.p12*", "tls.crt"),
        ("keys.jks*", "tls.crt"),
        ("encrypted*", "tls.crt"),
        ("tls.crt,traditional.key*", "tls.crt"),
        ("tls.crt,key.der*", "tls.crt"),
        ("crt.der*,tls.key", "tls.crt"),
        ("text.p7b*,tls.key", "tls.crt"),
        ("tls.crt,tls.key", "binary.p7b*"),
        ("tls.crt,tls.key", "trust.jks*"),
        ("tls.crt,tls.key", "old.p12*"),
    ] {
        let open = |end| open(dir, &keystore.replace('*', end), &truststore.replace('*', end));
        let error = open("").err().ok_or("the file is not PEM")?.reason;
        shell(dir, error.split_once("after running: ").ok_or(&error)?.1)?;
        open(".pem")?;
    }
    let error =
        open(dir, "p521.crt,p521.key", "tls.crt").err().ok_or("P-521 is not supported")?.reason;
    shell(dir, error.split_once("run: ").ok_or(&error)?.1)?;
    let sign = "openssl x509 -req -in new.csr -copy_extensions copy -CA tls.crt -CAkey tls.key -out new.crt";
    shell(dir, sign)?;
    assert!(open(dir, "new.crt,new.key", "tls.crt")?.is_valid_for("broker.example"));
    Ok(())
}

fn open(dir: &Path, keystore: &str, truststore: &str) -> Result<Arc<TlsFiles>, TlsError> {
    let paths = keystore.split(',').map(|name| dir.join(name)).collect();
    let files = TlsFiles::open(paths, Vec::new(), Arc::new(Clock::ahead_by(0)))?;
    let truststore = dir.join(truststore).display().to_string();
    files.listener(Some(&ClientAuth { is_required: true, truststore, mapping_rules: None }))?;
    Ok(files)
}

fn shell(dir: &Path, script: &str) -> Tested {
    let mut command = Command::new("sh");
    command.current_dir(dir).arg("-c").arg(format!("{PRELUDE}\n{script}"));
    process::succeed(&mut command, b"", DEADLINE).map(drop)
}
