// Package frame has what the commands of several topics share: frames for whole commands, the names of images,
// and some requests and reports. Connections, flags and plain formatting are in package cli.
//
//	frames.go       what the list, status, set and remove commands of all settings share
//	members.go      finds a member by its name, and checks the members' feature level
//	image_name.go   parsing of image references
//	image_host.go   the check that a reference's host is this mesh
//	releases.go     the rows of every change of a release
//	site_losses.go  what a change takes from sites
//	applied.go      prints the difference that apply or a set command has made
//	untagged.go     the total of untagged images, and how long they stay
package frame
