// Package signing decides whether a tag may name an image, by the signatures and attestations that cosign has attached
// to the image. It is asked before the Raft write that sets the tag, and never for a pull or by the state machine.
//
//	verifier.go  Verifier, and the check of a transaction's tags
//	policy.go    signers and rules in their compiled form
//	sections.go  the sections "signers" and "require" of the configuration document
//	keys.go      public keys and signature algorithms
//	identity.go  signers without keys: issuer, subject, source and ref
//	refs.go      warnings of signers that only seem to limit the ref
//	stored.go    the stored form of a signer
//	roots.go     their trusted roots, and what each requires
//	keyless.go   verifies their signatures with sigstore-go, offline
//	bundles.go   reads bundles within limits, and rewrites cosign 2's layers as bundles
//	reasons.go   why a keyless signature does not count
//	formats.go   cosign's formats, and what their signed bytes claim
//	search.go    finds and reads the signed files of an image, within limits
//	report.go    who has signed an image; which existing tags fail; warnings
//
// Whoever may push can attach anything. So tags, subjects, media types and annotations only say where to look. The
// digest, the type and the time always come from signed bytes. A further format needs a parser in formats.go.
package signing
