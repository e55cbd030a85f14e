// Package textfile reads text files regardless of how an editor or shell saved them. Htpasswd files,
// policies, secrets, settings and certificates may have byte-order marks, UTF-16 encoding, and Unix,
// Windows or classic Mac line endings.
//
//	textfile.go    encodings and line endings
//	yaml.go        cleanup of YAML and JSON, and explanations of syntax errors
//	pem.go         certificates and private keys
//	characters.go  which characters a stored name may have
package textfile
