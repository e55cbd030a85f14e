package datadir

import (
	"os"
	"path/filepath"
	"strings"
)

// mount is a line of /proc/self/mountinfo, which proc(5) describes.
type mount struct {
	parentID string
	device   string // major:minor of the file system
	root     string // the directory of the file system that is mounted
	point    string
	options  string // of the file system; on Btrfs, they name the subvolume
}

// findMissingMount returns a mount point that contains dir and is listed in fstab, but has no disk according to
// mountinfo, or "". Both tables are file contents.
func findMissingMount(dir, fstab, mountinfo string) string {
	mounted := map[string]bool{"/": true}
	mounts := parseMountinfo(mountinfo)
	for _, m := range mounts {
		// For ReadWritePaths= and similar directives, systemd binds a directory onto itself, also if its disk is missing.
		if !m.isBoundOntoItself(mounts[m.parentID]) {
			mounted[m.point] = true
		}
	}

	for _, point := range parseFstab(fstab) {
		if !mounted[point] && (dir == point || strings.HasPrefix(dir, point+"/")) {
			return point
		}
	}
	return ""
}

// isBoundOntoItself reports whether m shows the same directory that its parent has at that place.
func (m mount) isBoundOntoItself(parent mount) bool {
	if m.device != parent.device || m.options != parent.options {
		return false
	}
	return m.root == filepath.Join(parent.root, strings.TrimPrefix(m.point, parent.point))
}

// parseMountinfo returns the mounts by their IDs.
func parseMountinfo(table string) map[string]mount {
	mounts := map[string]mount{}
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 6 {
			continue
		}
		mounts[fields[0]] = mount{
			parentID: fields[1],
			device:   fields[2],
			root:     unescapePath(fields[3]),
			point:    unescapePath(fields[4]),
			options:  fields[len(fields)-1],
		}
	}
	return mounts
}

// parseFstab returns the mount points in a table in fstab(5) format. It leaves out a directory that the table binds
// onto itself, which waits for no disk.
func parseFstab(table string) []string {
	var points []string
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) < 3 || strings.HasPrefix(fields[0], "#") || !filepath.IsAbs(fields[1]) {
			continue
		}
		if point := unescapePath(fields[1]); point != unescapePath(fields[0]) {
			points = append(points, point)
		}
	}
	return points
}

// unescapePath returns the clean path that a field of either table names.
func unescapePath(field string) string {
	return filepath.Clean(strings.NewReplacer(`\040`, " ", `\011`, "\t", `\134`, `\`).Replace(field))
}

// missingMountFor returns the mount point in /etc/fstab that should hold dir but is not mounted. It
// returns "" if there is none, or if the system lacks the mount tables.
func missingMountFor(dir string) string {
	mountinfo, err := os.ReadFile("/proc/self/mountinfo")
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
	return findMissingMount(dir, string(fstab), string(mountinfo))
}
