// Package cgroup reads the memory limit that Linux control groups, version 1 or 2, put on this
// process.
package cgroup

import (
	"io/fs"
	"math"
	"path"
	"slices"
	"strconv"
	"strings"
)

// unlimited is the smallest number that means "no limit". Version 1 reports the largest int64,
// rounded down to a page.
const unlimited = math.MaxInt64 / 2

// MemoryLimit returns the lowest memory limit, in bytes, of the process's control group and its
// visible ancestors. root is the root of the file system. ok is false without a limit, and on
// systems without control groups.
func MemoryLimit(root fs.FS) (limit int64, ok bool) {
	limit = unlimited
	mounts, _ := fs.ReadFile(root, "proc/self/mountinfo")
	groups, _ := fs.ReadFile(root, "proc/self/cgroup")
	for line := range strings.Lines(string(mounts)) {
		// proc(5): the fourth field is the mounted directory of the hierarchy, and the fifth its mount
		// point. After the dash come the type, the source and the options.
		before, after, _ := strings.Cut(line, " - ")
		mount := strings.Fields(before)
		kind := strings.Fields(after)
		if len(mount) < 5 || len(kind) < 3 {
			continue
		}
		var controller string
		var files []string
		switch {
		case kind[0] == "cgroup2":
			files = []string{"memory.max", "memory.high"}
		case kind[0] == "cgroup" && hasItem(kind[2], "memory"):
			controller = "memory"
			files = []string{"memory.limit_in_bytes"}
		default:
			continue
		}
		below, isVisible := strings.CutPrefix(findGroup(string(groups), controller)+"/", strings.TrimSuffix(mount[3], "/")+"/")
		if isVisible && !strings.HasPrefix(below, "../") {
			limit = min(limit, readLowestLimit(root, mount[4], below, files))
		}
	}
	return limit, limit < unlimited
}

// findGroup returns the path of the process's cgroup for a controller, given the text of /proc/self/cgroup.
// For cgroup v2, pass an empty controller.
func findGroup(groups, controller string) string {
	for line := range strings.Lines(groups) {
		if f := strings.SplitN(strings.TrimSpace(line), ":", 3); len(f) == 3 && hasItem(f[1], controller) {
			return strings.TrimSuffix(f[2], "/")
		}
	}
	return ""
}

func hasItem(list, item string) bool { return slices.Contains(strings.Split(list, ","), item) }

// readLowestLimit returns the lowest number in the named files of a group and its ancestors.
func readLowestLimit(root fs.FS, mountPoint, group string, files []string) int64 {
	limit := int64(unlimited)
	for group = path.Clean("/" + group); ; group = path.Dir(group) {
		for _, name := range files {
			text, _ := fs.ReadFile(root, strings.TrimPrefix(path.Join(mountPoint, group, name), "/"))
			if n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil && n > 0 {
				limit = min(limit, n)
			}
		}
		if group == "/" {
			return limit
		}
	}
}
