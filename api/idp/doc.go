// Package idp talks to identity providers, and verifies the JSON Web Tokens that they sign. It knows
// providers, keys and tokens, and nothing of accounts: package auth decides what a token is worth.
//
//	client.go     the HTTP client for providers, with its limits
//	discovery.go  a provider's endpoints, and fetching its keys
//	keys.go       sets of public keys, from JWKS or PEM
//	token.go      verifying a token, and reading its claims
//	codeflow.go   the login of people with the authorization code flow
//
//	registry_token.go  verifying the tokens of a registry's token server
//	registry_keys.go   its root certificates, certificate chains and key IDs
//
// Verifying never uses the network. The caller fetches the keys and stores them, so tokens are
// accepted while their provider is out of reach.
package idp
