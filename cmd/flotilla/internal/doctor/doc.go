// Package doctor is the command that finds out why a pull or push fails, from the client's machine.
//
//	command.go      flags, and which registry is meant
//	doctor.go       the order of the checks, and how they send requests
//	report.go       findings, their causes, and the output
//	network.go      name resolution, the connection, and HTTP against HTTPS
//	certificate.go  the certificate, and the clock
//	registry.go     whether the server is a registry, and the mesh's warnings
//	identity.go     whether all nodes behind the name are in one mesh
//	login.go        the login, as a container runtime performs it
//	credentials.go  the logins that docker and podman have saved
//	site.go         how a site follows its centre, and what it cannot fetch
//	bucket.go       whether the nodes can read the mesh's bucket, and saves arrive
//	proxy.go        what a reverse proxy does to requests and responses
//	image.go        one image
//	upstream.go     where a mirrored image would come from
//	push.go         --push
//	archive.go      --output
//
// The checks change nothing. They start no upload, and request no manifest or blob through the registry API, where
// that would count as a pull or make a mirror fetch it. They send credentials only over a verified connection, unless
// a flag allows otherwise. What they cannot find out is reported as unknown.
package doctor
