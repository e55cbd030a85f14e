// Package runtimeconfig writes the configuration that makes a container runtime pull
// through the mesh. It supports containerd, Docker, podman, CRI-O, BuildKit, K3s, RKE2, Talos and OpenShift.
//
// [Lookup] finds a runtime, and [Runtime.Inspect] compares a [Setup] with the settings that
// others have made. The runtime's Render function then turns the setup into fragments.
// [Print] shows the fragments; [Runtime.Install] puts them into the runtime's files.
// A fragment is installed between two marker comments. Everything outside the markers
// is preserved byte for byte, so removing the fragments restores the original file.
//
// [Managed] does the same for containerd without an operator, and also restores modes and directories.
//
//	runtimes.go      the supported runtimes; the patch for Talos
//	inspect.go       reading what others have set, and reporting how a setup affects it
//	hosts.go         hosts.toml files, which containerd and Docker read
//	containerd.go    containerd's config.toml: where it looks for hosts.toml files, and its pause image
//	docker.go        the settings of daemon.json that hosts.toml files hide
//	podman.go        entries of registries.conf
//	podman_login.go  auth.json, which cannot hold markers
//	buildkit.go      buildkitd.toml
//	k3s.go           registries.yaml of K3s and RKE2
//	openshift.go     mirror sets
//	fragment.go      inserting a fragment into TOML or YAML text, and removing it
//	install.go       planning and writing the changes to files
//	managed.go       keeping containerd's files current, one registry at a time
//	managed_journal.go  the record of what those files were, from which they are restored
//	print.go         fragments as whole files, for output
package runtimeconfig
