package node

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestStatusNamesWhyBlobsAreUnreadable(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 1)
		pull, _ := breakBlobFiles(func(path string) error { // permissions would not stop a test that runs as root
			_ = os.Remove(path) // if it stays, the link fails
			return os.Symlink(path, path)
		})(c)
		if pull(0) == nil {
			t.Fatal("the image can still be pulled")
		}
		c.await("the cause in the warning of lost blobs", func() error {
			w, _ := findWarning(c.nodes[0].Status(t.Context()), "blobs-lost")
			if !strings.Contains(w.Message, "unreadable or lost") || !strings.Contains(w.Message, syscall.ELOOP.Error()) {
				return fmt.Errorf("the warning is %q", w.Message)
			}
			return nil
		})
	})
}
