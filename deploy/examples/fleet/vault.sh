#!/bin/sh
# Configures Vault to issue the certificates of a clusterset. It needs VAULT_ADDR and VAULT_TOKEN.
#
#   vault.sh init PKI_DIR                                         imports the root CA of `isthmus pki init`
#   vault.sh cluster CLUSTERSET CLUSTER oidc_discovery_url=URL    lets a cluster get its own identities, and no others
#
# The last argument tells Vault the cluster's service account keys. jwks_url=URL and jwt_validation_pubkeys=@FILE work too.
set -eu
case ${1:-}:$# in
init:2)
  vault secrets enable -path=isthmus -max-lease-ttl=8760h pki
  cat "$2/ca.crt" "$2/ca.key" | vault write isthmus/config/ca pem_bundle=-
  ;;
cluster:4)
  id=spiffe://$2/cluster/$3
  vault write "isthmus/roles/$3" allowed_uri_sans="$id/watcher,$id/agent,$id/tunnel" \
    key_type=ec key_bits=384 cn_validations=disabled allow_localhost=false allow_ip_sans=false max_ttl=720h
  echo "path \"isthmus/sign/$3\" { capabilities = [\"update\"] }" | vault policy write "isthmus-$3" -
  vault read "sys/auth/$3" >/dev/null 2>&1 || vault auth enable -path="$3" jwt
  vault write "auth/$3/config" "$4"
  vault write "auth/$3/role/isthmus" role_type=jwt user_claim=sub token_policies="isthmus-$3" token_ttl=5m \
    bound_subject=system:serviceaccount:isthmus:isthmus-issuer bound_audiences=vault://isthmus/isthmus
  ;;
*)
  sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
  exit 2
  ;;
esac
