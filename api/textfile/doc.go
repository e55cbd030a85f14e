// Package textfile reads text files as people save them: htpasswd files,
// policies, secrets, settings and certificates come from editors and shells that
// write byte-order marks, UTF-16 and the line ends of three systems.
//
//	textfile.go  encodings and line ends
//	yaml.go      YAML and JSON, and the causes of their errors
//	pem.go       certificates and keys
package textfile
