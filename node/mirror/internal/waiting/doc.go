// Package waiting records when the mesh first saw what an upstream with a minimum age names, and tells how old that is. It
// never contacts an upstream, and sets no tag; package mirror does both.
//
//	sightings.go  the image that each tag waits for; begin here
//	age.go        ages that a wrong clock cannot increase
//	names.go      since when an upstream lists each tag, for version ranges
//
// All records are settings, so they are replicated and in every backup. They are written when an upstream's answer
// changes, and not for each pull. Whatever cannot be recorded, or whose age is unknown, waits.
package waiting
