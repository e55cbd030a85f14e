// Package setupcmd has the commands that set up the machines of a mesh, with package setup.
//
//	init.go     init, on a workstation
//	install.go  install, on each machine
package setupcmd
