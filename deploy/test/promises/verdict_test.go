//go:build linux && amd64

package promises

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// claimsService reports whether the status says that pushes and pulls work. That is so if the health is ok, or only
// tells of what no repair ends: changes that a recovery has lost, a blocked image in a pod, or another member's full disk.
func claimsService(status admin.Status) bool {
	return status.Health == "ok" || slices.ContainsFunc(status.Warnings, func(w admin.Warning) bool {
		isOtherDiskFull := w.Code == "disk-full" && w.Node != status.Node.Name
		return (w.Code == "recovery-loss" || w.Code == "blocked-running" || isOtherDiskFull) && strings.HasSuffix(status.Health, w.Message)
	})
}

// checkOneVerdict returns an error if the health of a status contradicts its warnings.
func checkOneVerdict(status admin.Status) error {
	for _, w := range status.Warnings {
		isHidden := w.Severity == admin.SeverityCritical || (w.Code == "members-down" && !status.IsDegraded)
		if status.Health == "ok" && isHidden {
			return fmt.Errorf("the health is %q beside the warning %s", status.DescribeHealth(), w.Code)
		}
	}
	return nil
}
