// Package setup prepares the machines of a mesh without a network. A directory on a workstation holds the mesh's
// secrets and its list of nodes. From it comes one machine file for each node, which becomes the ordinary settings
// and files of the systemd service. A site's machine file comes from its centre.
//
//	mesh.go               the registry's name, the nodes, and the settings of each; begin here
//	directory.go          the directory on the workstation, and its changes
//	history.go            what the directory has given to each node
//	certificate.go        the authority, and the certificate for all names
//	certificate_check.go  checks a chain as clients do, and notices another authority
//	machine_file.go       the format of a machine file
//	service.go            the installed service, and config validate as a child process
//	install.go            decides what a machine file changes, and what stays the user's
//	install_order.go      refuses a file that would undo a change, and names what a file removes
//	install_write.go      validates and writes those changes
//	references.go         the files and variables that the initial document refers to
//	startup.go            asks the started node whether it works
//	owner_*.go            the owners of files
//
// Both sides check everything before they write. The file that records a run comes last, so that a run which was
// interrupted does not count.
package setup
