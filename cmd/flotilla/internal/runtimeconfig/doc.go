// Package runtimeconfig writes the configuration that makes a container runtime pull
// through the mesh. It supports containerd, Docker, podman, BuildKit, K3s and Talos.
//
// [Lookup] finds a runtime, and its Render function turns a [Setup] into fragments.
// [Print] shows the fragments; [Runtime.Install] puts them into the runtime's files.
// A fragment is installed between two marker comments. Everything outside the markers
// is preserved byte for byte, so removing the fragments restores the original file.
//
//	runtimes.go    the supported runtimes, and the fragments that each one needs
//	containerd.go  the directory in which containerd looks for hosts.toml files
//	fragment.go    inserting a fragment into TOML or YAML text, and removing it
//	install.go     planning and writing the changes to files
//	print.go       fragments as whole files, for output
package runtimeconfig
