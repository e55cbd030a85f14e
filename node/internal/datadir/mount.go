package datadir

import (
	"os"
	"path/filepath"
	"strings"
)

// findMissingMount returns a mount point that contains dir and is listed in fstab but not in mounts,
// or "". Both tables are file contents in fstab(5) format.
func findMissingMount(dir, fstab, mounts string) string {
	mounted := map[string]bool{"/": true}
	for point := range parseMountPoints(mounts) {
		mounted[point] = true
	}
	for point := range parseMountPoints(fstab) {
		if !mounted[point] && (dir == point || strings.HasPrefix(dir, point+"/")) {
			return point
		}
	}
	return ""
}

// parseMountPoints returns the mount points in a table in fstab(5) format, which /proc/self/mounts
// also uses.
func parseMountPoints(table string) map[string]bool {
	points := map[string]bool{}
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 3 || strings.HasPrefix(fields[0], "#") || !filepath.IsAbs(fields[1]) {
			continue
		}
		point := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\134`, `\`).Replace(fields[1])
		points[filepath.Clean(point)] = true
	}
	return points
}

// missingMountFor returns the mount point in /etc/fstab that should hold dir but is not mounted. It
// returns "" if there is none, or if the system lacks the mount tables.
func missingMountFor(dir string) string {
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return ""
	}
	fstab, err := os.ReadFile("/etc/fstab")
	if err != nil {
		return ""
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return ""
	}
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		dir = real
	}
	return findMissingMount(dir, string(fstab), string(mounts))
}
