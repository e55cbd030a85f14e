// Package mirroragent keeps the containerd of one machine pointed at a mesh: for the mesh's own
// name, and for each of its upstreams.
//
// The agent is not on the path of a pull. It only writes files, and these outlive it, so that a
// machine can pull after a reboot before any pod runs. It changes them only after the mesh has
// answered at the address, and accepted the login, that they will contain.
//
// Files do not show whether containerd uses them, so the agent asks it to pull a probe, which only the mesh can
// answer. The result is the machine's verdict: yes, no, or unknown if no probe can be made.
//
// The agent restores the files when it is stopped because its DaemonSet is being deleted. Only the
// Kubernetes API can tell that from a restart or an eviction. If the API does not answer, the files stay.
//
//	agent.go       the loop, its readiness, and what happens when it stops
//	mesh.go        asks the mesh what to configure
//	verdict.go     whether pulls use the mesh, and why not
//	probe.go       the pulls that prove it, and when they are repeated
//	runtime.go     the runtime's version and pause image
//	cri.go         a client for the few calls of the Container Runtime Interface that these need
//	report.go      tells the mesh which images the machine runs
//	report_pods.go      the images of pods, with the digests that run
//	report_cronjobs.go  the images of CronJobs, of ended Jobs, and of pods without a machine
//	kubernetes.go  the address of a Service, and whether the release is being uninstalled
//
// A probe is a pull of HOST/flotilla/probe:meant-to-fail-RANDOM. The mesh answers with a receipt in place of a digest,
// so the pull stores nothing. The first probe uses the host flotilla-probe.invalid, so that a containerd that ignores
// the files asks no real registry.
package mirroragent
