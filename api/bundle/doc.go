// Package bundle reads and writes bundles: signed OCI image layouts that carry a site list, and the
// content that a site lacks. It needs no node, so the command and the node use the same code.
//
// A bundle is a folder, or a tar archive with the files in this order:
//
//   - flotilla/bundle.json: the Header, with the whole site list and the digest of every other file
//   - flotilla/bundle.sig: the public key, and its signature of the header's exact bytes
//   - oci-layout and index.json, for other programs
//   - blobs/ALGORITHM/HEX: all manifests, and then the blobs that the site lacks
//
// In a folder, a blob that is too large for the file system is split into flotilla/parts/HEX.N.
// A blob that a manifest needs and the header does not list is assumed to be at the site. A delta is
// stored like a blob, under its own digest; Header.Deltas says which blob it yields.
//
// Readers ignore unknown fields of the header. A feature that they must not ignore, such as deltas in
// place of blobs or a bundle on several volumes, is named in Header.Requires.
//
// Readers ask an archive for files by name, and never write a file. The names in an archive are
// therefore only compared.
//
//	header.go     the header, its limits, and the names of the files
//	signature.go  keys and the signature file
//	content.go    which manifests and blobs an entry of the list needs
//	build.go      making a bundle from a list
//	omissions.go  what a bundle lacks, and whether that stops its export
//	delta.go      deltas in place of blobs
//	read.go       reading and verifying a bundle
//	write.go      writing a bundle to a tar archive
//	folder.go     bundles in folders, and split files
//	archive.go    the Archive interface, and tar archives in files and streams
//	tar.go        finding the entries of a tar archive, which may be compressed
//	skopeo.go     recognising skopeo's folders, which are not read
//
// # Deltas
//
// A bundle with deltas requires "deltas", and its list of that name has the file, target and bases of each. A gzip
// layer from an unknown encoder travels as a delta only if each inventory has flotilla-delta-tokens in its
// deltaFormats. The bundle then also requires "deltas-of-tokens". Likewise, if each inventory has flotilla-delta-3, the
// deltas open only the changed entries of archives, which is faster at both ends.
package bundle
