// Package sigstoretest is a small Sigstore for tests. Unlike the one in sigstore-go, it certifies workflows with their source
// repositories, has a certificate log, and answers cosign. It trusts every request, and panics where it cannot continue.
//
//	instance.go  the authorities, their trusted root, certificates and timestamps
//	log.go       entries of the transparency log
//	layers.go    signed layers in both of cosign's formats
//	server.go    the routes that cosign uses to sign
package sigstoretest
