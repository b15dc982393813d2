#!/bin/sh
# Creates a provisioning token without Choria's tools, for a trial. It writes three files to the current directory:
#   issuer.key        the issuer's private key, unless it exists; keep it secret
#   issuer.pub        its public key, for `luciactl join-token create --issuer`
#   provisioning.jwt  a token that is valid for a year; anyone who has it can add a machine
set -eu
umask 077
encode() { basenc --base64url --wrap=0 | tr -d =; }

[ -e issuer.key ] || openssl genpkey -algorithm ed25519 -out issuer.key
openssl pkey -in issuer.key -pubout -outform DER | tail -c 32 | basenc --base16 | tr A-F a-f >issuer.pub
chmod 644 issuer.pub
header=$(printf '{"alg":"EdDSA","typ":"JWT"}' | encode)
claims=$(printf '{"purpose":"choria_provisioning","exp":%d,"extensions":{}}' "$(date -d '1 year' +%s)" | encode)
printf '%s.%s' "$header" "$claims" >provisioning.jwt
signature=$(openssl pkeyutl -sign -rawin -inkey issuer.key -in provisioning.jwt | encode)
printf '.%s\n' "$signature" >>provisioning.jwt
echo 'Wrote issuer.pub and provisioning.jwt.'
