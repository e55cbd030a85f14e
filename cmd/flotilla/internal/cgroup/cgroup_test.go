package cgroup

import (
	"testing"
	"testing/fstest"
)

func TestMemoryLimit(t *testing.T) {
	const (
		v2   = "30 24 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"
		v1   = "40 36 0:36 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n"
		none = "9223372036854771712\n"
	)
	for name, row := range map[string]struct {
		mounts, groups string
		files          map[string]string
		want           int64
	}{
		"another system":       {},
		"a container":          {v2, "0::/\n", map[string]string{"memory.max": "128\n", "memory.high": "max\n"}, 128},
		"no limit":             {v2, "0::/a\n", map[string]string{"a/memory.max": "max\n"}, 0},
		"the limit of a slice": {v2, "0::/a/b\n", map[string]string{"a/memory.max": "64\n", "a/b/memory.max": "128\n", "c/memory.max": "1\n"}, 64},
		"MemoryHigh":           {v2, "0::/a\n", map[string]string{"a/memory.high": "32\n", "a/memory.max": "128\n"}, 32},
		"outside the mount":    {v2, "0::/../a\n", map[string]string{"memory.max": "128\n"}, 0},
		"version 1":            {v1, "5:cpu,cpuacct:/x\n4:memory:/a\n0::/\n", map[string]string{"memory/a/memory.limit_in_bytes": "128\n", "memory/memory.limit_in_bytes": none}, 128},
		"version 1, no limit":  {v1, "4:memory:/\n0::/\n", map[string]string{"memory/memory.limit_in_bytes": none}, 0},
		"version 1, a container": {
			"40 36 0:36 /pods/a /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n", "4:memory:/pods/a\n", map[string]string{"memory/memory.limit_in_bytes": "128\n"}, 128,
		},
	} {
		root := fstest.MapFS{"proc/self/mountinfo": {Data: []byte(row.mounts)}, "proc/self/cgroup": {Data: []byte(row.groups)}}
		for file, text := range row.files {
			root["sys/fs/cgroup/"+file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got, ok := MemoryLimit(root); ok != (row.want > 0) || (ok && got != row.want) {
			t.Errorf("%s: %d, %t; want %d", name, got, ok, row.want)
		}
	}
}
