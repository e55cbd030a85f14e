// Package setup prepares the machines of a mesh without a network. A directory on a workstation holds the mesh's
// secrets and its list of nodes. From it comes one machine file for each node, which becomes the ordinary settings
// and files of the systemd service. A site's machine file comes from its centre.
//
//	mesh.go           the registry's name, the nodes, and the settings of each; begin here
//	directory.go      the directory on the workstation, and its changes
//	certificate.go    the authority, and the certificate for all names
//	machine_file.go   the format of a machine file
//	service.go        the installed service, and config validate as a child process
//	install.go        decides what a machine file changes, and what stays the user's
//	install_write.go  validates and writes those changes
//	references.go     the files and variables that the initial document refers to
//	startup.go        asks the started node whether it works
//	owner_*.go        the owners of files
//
// Both sides check everything before they write. The file that records a run comes last, so that a run which was
// interrupted does not count.
package setup
