#!/bin/sh
# Makes the authorities of this folder with openssl, as people bring them from elsewhere.
# The keys sign nothing but these tests. Dates are 100 years so that no test looks at the clock.
set -eu
cd "$(dirname "$0")"
ca() { openssl req -x509 -days 36500 -sha256 -key "$1.key" -out "$1.crt" -subj "$2" \
    -addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,digitalSignature,keyCertSign; }
openssl genrsa -traditional -out rsa-pkcs1.key 2048
ca rsa-pkcs1 /CN=kubernetes
openssl pkcs8 -topk8 -nocrypt -in rsa-pkcs1.key -out rsa-pkcs8.key
cp rsa-pkcs1.crt rsa-pkcs8.crt
openssl ecparam -name prime256v1 -genkey -out ec-sec1.key
ca ec-sec1 "/C=DE/O=Example/CN=etcd-ca"
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -out p384-pkcs8.key
ca p384-pkcs8 /CN=front-proxy-ca
openssl genpkey -algorithm ED25519 -out ed25519.key
ca ed25519 /CN=machined-ca
cp ec-sec1.key no-intermediates.key
openssl req -x509 -days 36500 -key no-intermediates.key -out no-intermediates.crt -subj /CN=kubernetes \
    -addext basicConstraints=critical,CA:TRUE,pathlen:0 -addext keyUsage=critical,digitalSignature,keyCertSign
cp ec-sec1.key two-organizations.key
ca two-organizations "/O=one/O=two/CN=ca"
# What must be refused:
cp ec-sec1.key not-an-authority.key
openssl req -x509 -days 36500 -key not-an-authority.key -out not-an-authority.crt -subj /CN=leaf \
    -addext basicConstraints=critical,CA:FALSE
cp ec-sec1.key may-not-sign.key
openssl req -x509 -days 36500 -key may-not-sign.key -out may-not-sign.crt -subj /CN=ca \
    -addext basicConstraints=critical,CA:TRUE -addext keyUsage=critical,digitalSignature
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out p521.key
ca p521 /CN=ca
openssl pkcs8 -topk8 -in ec-sec1.key -passout pass:test -out encrypted.key
cp ec-sec1.crt encrypted.crt
# Requests: one that asks for more than it may have, one with an RSA key.
openssl ecparam -name prime256v1 -genkey -noout -out greedy.key
openssl req -new -key greedy.key -out greedy.csr -subj "/O=system:masters/CN=root" \
    -addext subjectAltName=DNS:evil.example -addext basicConstraints=critical,CA:TRUE
openssl req -new -key rsa-pkcs1.key -out rsa.csr -subj /CN=rsa
rm greedy.key
# kubeadm.crt and kubeadm.key are a real kubeadm 1.20.2's: RSA, PKCS#1, serial number 0, ten years.
#   kubeadm init phase certs ca --cert-dir "$folder"
# kubeadm-ecdsa.* (encryptionAlgorithm: ECDSA-P256) and kubeadm-sa.* (RSA) are from `kubeadm init phase certs all`.
# CAs without a common name, as in Talos clusters: one with an empty subject, and an intermediate CA.
openssl ecparam -name prime256v1 -genkey -noout -out empty-subject.key
ca empty-subject /
openssl ecparam -name prime256v1 -genkey -noout -out intermediate.key
openssl req -x509 -days 36500 -key intermediate.key -out intermediate.crt -subj /O=kubernetes \
    -CA rsa-pkcs1.crt -CAkey rsa-pkcs1.key -addext keyUsage=critical,digitalSignature,keyCertSign
# Unusual subjects, all with the key ec-sec1.key. The third argument selects the string type.
subject() {
    printf '[req]\ndistinguished_name=dn\nstring_mask=%s\n[dn]\n' "$3" |
        openssl req -config /dev/stdin -x509 -days 36500 -key ec-sec1.key -out "subject-$1.crt" -utf8 -subj "$2" \
            -addext basicConstraints=critical,CA:TRUE
}
subject domain "/DC=example/DC=corp/OU=$(printf %060d 1)/OU=$(printf %060d 2)/CN=ca/emailAddress=ca@example.org" default
subject multi-valued "/O=one+OU=two+UID=three/CN=ca" utf8only
subject bmp "/O=Käse/CN=ca" MASK:0x800
subject teletex "/O=Käse/CN=ca" MASK:0x4
