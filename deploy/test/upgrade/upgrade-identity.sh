# shellcheck shell=bash disable=SC2034,SC2154 # the variables are shared with upgrade.sh
# Teams, trusted issuers, single sign-on and a token server work in the upgraded mesh.

# write_identity_sections: a file for each of teams, trust, login and tokenServer. One key signs for the issuer and the token server.
write_identity_sections() {
  local key
  openssl genrsa -out "$work/signer.key" 2048
  key=$(openssl rsa -in "$work/signer.key" -noout -modulus | cut -d = -f 2 | basenc --base16 -d | base64url |
    jq -R '{kty: "RSA", kid: "1", e: "AQAB", n: .} | tojson')
  say 'teams: [{name: crew, admins: [ann]}]' >"$work/teams.yaml"
  say "trust: [{issuer: signer, audience: upgrade, keys: $key, robots: [{robot: builder, claims: {sub: job}}]}]" >"$work/trust.yaml"
  say "login: {issuer: 'http://${public[1]}', client: upgrade, who: ['*']}" >"$work/login.yaml"
  say "tokenServer: {realm: 'http://${public[1]}/elsewhere', service: upgrade, issuer: signer, jwks: $key}" >"$work/tokenServer.yaml"
}

base64url() { openssl base64 -A | tr '+/' '-_' | tr -d =; }

# sign_token: prints a token that logs in as builder, and that lets the token server's user pull team/index.
sign_token() {
  local text claims
  claims=$(jq -cn '{iss: "signer", aud: "upgrade", sub: "job", exp: (now + 600 | floor),
    access: [{type: "repository", name: "team/index", actions: ["pull"]}]}')
  text=$(printf '{"alg":"RS256","kid":"1"}' | base64url).$(printf %s "$claims" | base64url)
  say "$text.$(printf %s "$text" | openssl dgst -sha256 -sign "$work/signer.key" | base64url)"
}

# identity_works: the upgraded mesh takes the files of write_identity_sections, and the earlier logins work beside them.
identity_works() {
  local node section token
  write_identity_sections
  log_in
  for section in teams trust login tokenServer; do manage apply -f "$work/$section.yaml"; done
  token=$(sign_token)
  for node in "${nodes[@]}"; do
    await 30 send 202 -u 'ann:a secret of ann' -X POST "http://${public[node]}/v2/crew/app/blobs/uploads/" || { cat "$sent" && return 1; }
    await 30 send 200 -H "Authorization: Bearer $token" "http://${public[node]}/v2/team/index/manifests/v1" || { cat "$sent" && return 1; }
    send 200 -u "builder:$token" "http://${public[node]}/v2/team/index/tags/list"
    send 200 -H 'Accept: text/html' "http://${public[node]}/login"
    grep -F /login/sso "$sent"
  done
  logins
  say '{teams: [], trust: [], login: {}, tokenServer: {}}' | manage apply -f -
  say "a team, a trusted token and a token server work, the login page offers single sign-on, and all earlier logins work" >"$work/summary"
}
