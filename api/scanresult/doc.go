// Package scanresult is the format in which "flotilla scan" stores what a vulnerability scanner found, and
// from which nodes answer queries. One artifact with one layer holds the result for all images.
//
// The layer is gzipped text: a JSON header with the version and the counts, a line of tab-separated columns
// for each finding, and a JSON line for each image. Readers ignore unknown fields and further columns,
// so a new field keeps the version, and raises Revision if earlier scans must be repeated for it.
//
//	result.go    the types, their limits and their validation
//	encoding.go  Encode and Decode
//	merge.go     Merge, which also puts a result into canonical form
package scanresult
