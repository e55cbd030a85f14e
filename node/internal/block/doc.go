// Package block keeps images from being pulled, tagged and copied. It deletes nothing.
//
//	block.go     Service, the index of all blocks in force, and its checks
//	set.go       which stored images the blocks cover, for pins and retention
//	change.go    adding and removing the mesh's own blocks, which its sites get as directives
//	relay.go     passes the blocks of the mesh's centre on to its own sites
//	upstream.go  blocks that an upstream mesh has answered with
//	lost.go      blocks that sites keep after this mesh has lost them in a restore
//	members.go   the members that have not confirmed a withdrawal, also of a name
//	status.go    the list, and the members and sites that have not confirmed
//	unknown_runs.go  the blocks whose images may run here although no report names them
//
// Blocks are settings, so backups have them. They are no section of the configuration document, because an older
// document would lift them.
package block
