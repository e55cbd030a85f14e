// Package durable replaces files atomically: after a crash or a power cut, a file
// has either its old or its new content. It keeps second copies of small files, and finds out
// whether a disk takes writes at all.
package durable
