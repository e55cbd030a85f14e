package node

import (
	"os"
	"runtime"
)

// warnOfSecretFile logs likely mistakes with an existing secret file: it is accessible to all users,
// or this node is about to create a new mesh with it.
func (n *Node) warnOfSecretFile(createsMesh bool) {
	info, err := os.Stat(n.cfg.SecretFile)
	if err != nil { // the file does not exist yet, or reading it will report the error
		return
	}
	if runtime.GOOS != "windows" && info.Mode().Perm()&0o007 != 0 {
		n.log.Warn("every user of this machine can read the mesh's secret, which gives full control over the mesh: run chmod 600 on the file", "file", n.cfg.SecretFile)
	}
	if createsMesh {
		n.log.Warn("this node creates a new mesh with a secret that existed before; if it should join another mesh instead, stop it, delete everything but the secret in its data directory, and start it with --join", "file", n.cfg.SecretFile)
	}
}
