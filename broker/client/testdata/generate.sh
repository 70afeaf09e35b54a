#!/bin/sh
# Writes the certificates and keys for the tests of TLS. They protect nothing.
# Needs OpenSSL 3.0 or 3.1: later ones do not write certificates of version 1.
set -eu
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT

key() { openssl genpkey -algorithm EC -pkeyopt "ec_paramgen_curve:$2" -out "$1"; }
key key.pem P-256
key other-key.pem P-256
key p521-key.pem P-521
key "$work/authority.key" P-256
openssl pkey -in key.pem -aes128 -passout pass:secret -out encrypted-key.pem

# A fixed start of the validity period, so that the tests do not depend on the clock of this machine.
cat > "$work/config" <<END
[ca]
default_ca = own
[own]
database = $work/index
new_certs_dir = $work
rand_serial = yes
unique_subject = no
default_md = sha256
default_startdate = 200101000000Z
default_enddate = 21200101000000Z
policy = policy
[policy]
commonName = supplied
[authority]
basicConstraints = critical, CA:true
[constrained]
basicConstraints = critical, CA:true
nameConstraints = critical, permitted;DNS:other.example
[modern]
subjectAltName = DNS:kafka.example
[plain]
basicConstraints = CA:false
END
touch "$work/index"

# sign NAME SUBJECT KEY OPTIONS...
sign() {
    name=$1
    openssl req -new -subj "/CN=$2" -key "$3" -out "$work/request"
    shift 3
    openssl ca -batch -notext -config "$work/config" -in "$work/request" -out "$name.pem" "$@"
}
self_signed() { sign "$1" "$2" "$3" -selfsign -keyfile "$3" -extensions "$4"; }
issued() {
    name=$1 subject=$2
    shift 2
    sign "$name" "$subject" key.pem -cert authority.pem -keyfile "$work/authority.key" "$@"
}
self_signed authority authority "$work/authority.key" authority
self_signed constrained-authority authority "$work/authority.key" constrained
self_signed other-authority authority other-key.pem authority
self_signed self-signed kafka.example key.pem authority
issued modern subject.example -extensions modern
issued subject-only kafka.example -extensions plain
issued wildcard '*.example' -extensions plain
issued version-1 kafka.example
issued expired kafka.example -enddate 210101000000Z
cat key.pem modern.pem > keystore.pem
openssl pkcs12 -export -in keystore.pem -passout pass:secret -out store.p12
