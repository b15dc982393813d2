#!/bin/bash
# A provisioning helper that accepts every machine. If the machine sends a certificate request, it signs that for 90 days,
# with ca.pem and ca.key in its working directory. It needs jq and openssl.
set -euo pipefail
input=$(cat)

# This is the place to look the machine up, for example by its serial number, and to print {"defer": true, "msg": "..."}:
#   serial=$(jq -r '.inventory | fromjson | .facts.serialNumber' <<<"$input")

certificate='' ca=''
if csr=$(jq -er '.csr.csr // empty' <<<"$input"); then
  # The worker has checked that the request is for the identity, and asks for nothing else.
  extensions="subjectAltName=DNS:$(jq -r .identity <<<"$input")"$'\n'extendedKeyUsage=serverAuth,clientAuth
  certificate=$(openssl x509 -req -days 90 -CA ca.pem -CAkey ca.key -extfile <(echo "$extensions") <<<"$csr")
  ca=$(cat ca.pem)
fi

jq --arg certificate "$certificate" --arg ca "$ca" '{
  $certificate,
  $ca,
  configuration: {identity, "plugin.choria.server.provision": "false"}
}' <<<"$input"
