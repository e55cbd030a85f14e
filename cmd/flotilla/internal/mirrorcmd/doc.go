// Package mirrorcmd has the command mirror, which makes container runtimes pull through the mesh.
//
//	mirror_config.go  mirror config; package runtimeconfig writes the files
//	mirror_nodes.go   the nodes that mirror config names, and their URLs
//	mirror_agent.go   mirror agent: the flags for package mirroragent
package mirrorcmd
