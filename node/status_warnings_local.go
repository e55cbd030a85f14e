package node

import (
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/port"
)

// healthCheckInterval is how often a node runs its health checks to log their changes.
const healthCheckInterval = 10 * time.Second

// certExpiryWarningPeriod is the longest time before the public certificate's expiry at which a
// warning appears.
const certExpiryWarningPeriod = 14 * 24 * time.Hour

func (n *Node) diskFullProblem() string {
	if err := n.checkBlobDisk(); err != nil && !errors.Is(err, disk.ErrForbidden) {
		return err.Error()
	}
	return ""
}

func (n *Node) diskPermissionProblem() string {
	if err := n.disk.Full(); errors.Is(err, disk.ErrForbidden) {
		return err.Error()
	}
	return ""
}

// diskPressureProblem returns a message for a lack of space that does not refuse all writes, or "".
func diskPressureProblem(p disk.Pressure) string {
	switch {
	case p.Refused > 0:
		return fmt.Sprintf("a blob of %s or more did not fit, and evicting the cache would not make room: delete images, or add disk space or --capacity", admin.FormatSize(p.Refused))
	case p.BelowFloor > 0:
		return fmt.Sprintf("the disk has %s less free space than --min-free, so nothing stays cached: free space on it, or lower --min-free", admin.FormatSize(p.BelowFloor))
	}
	return ""
}

// publicCertificate returns the certificate of the public port, or nil without TLS.
func (n *Node) publicCertificate() *x509.Certificate {
	if n.certs == nil {
		return nil
	}
	pair, err := n.certs.GetCertificate(nil)
	if err != nil {
		return nil
	}
	return pair.Leaf
}

// publicChainDefects returns the status warnings for the public port's chain, except that of its expiry.
func (n *Node) publicChainDefects() []string {
	now := time.Now()
	chain := n.certs.Chain()
	return append(certDefectWarnings(n.publicCertificate(), now), ListExpiredExtras(chain.Certificates, chain.Ending, now)...)
}

// certExpiryProblem returns a message if the chain has expired or expires soon, otherwise "". Automatic
// renewal happens when a third of the lifetime is left, so the message appears only in the last
// sixth, when renewal is overdue.
func certExpiryProblem(chain port.Chain, now time.Time) string {
	c := chain.Ending
	if c == nil {
		return ""
	}
	warnPeriod := min(certExpiryWarningPeriod, c.NotAfter.Sub(c.NotBefore)/6)
	expires := "expires"
	switch left := c.NotAfter.Sub(now); {
	case left > warnPeriod:
		return ""
	case left <= 0:
		expires = "expired"
	}

	event := expires + " at " + c.NotAfter.UTC().Format(time.DateTime) + " UTC"
	if c.Equal(chain.Certificates[0]) {
		return "the certificate of the public port " + event + ": renew the files of --tls-cert and --tls-key; the node reads them again by itself"
	}
	remedy := "get a current chain from your CA for --tls-cert, and for ca.crt if that has this certificate"
	if !chain.IsCertain {
		remedy += "; if it is a cross-signed root, which most clients ignore, remove it from --tls-cert"
	}
	return fmt.Sprintf("the certificate of the public port depends on the CA certificate %.200q, which %s: %s", c.Subject, event, remedy)
}

// isolationProblem returns a message if this member reaches no other member, for example after all
// machines moved to another network at once. Otherwise it returns "".
func (n *Node) isolationProblem() string {
	raft := n.catalog.Status()
	if len(n.catalog.Members()) < 2 || len(n.members.Alive()) > 1 || raft.State == "leader" || raft.LastContact < n.cfg.timing().isolationTimeout {
		return ""
	}
	return "no other member answers at its last address: if the machines have new addresses, restart this node with --join and the address of another member, such as --join 10.0.0.2:5002; if the secret was changed, compare the secret files"
}
