package datadir

import "testing"

func TestMissingMount(t *testing.T) {
	const fstab = `# /etc/fstab: static file system information.
UUID=1 /            ext4 errors=remount-ro 0 1
UUID=2 none         swap sw 0 0
UUID=3 /srv/images/ ext4 nofail 0 2
UUID=4 /mnt/two\040words xfs defaults 0 2
tmpfs  /tmp         tmpfs defaults 0 0
`
	const mounts = "/dev/sda1 / ext4 rw 0 0\ntmpfs /tmp tmpfs rw 0 0\n"
	for dir, want := range map[string]string{
		"/srv/images":          "/srv/images",
		"/srv/images/flotilla": "/srv/images",
		"/srv/images2":         "",
		"/srv":                 "",
		"/mnt/two words/data":  "/mnt/two words",
		"/tmp/data":            "",
		"/var/lib/flotilla":    "",
		"/none":                "",
	} {
		if got := findMissingMount(dir, fstab, mounts); got != want {
			t.Errorf("%s waits for %q, want %q", dir, got, want)
		}
	}
	if got := findMissingMount("/srv/images", fstab, mounts+"systemd-1 /srv/images autofs rw 0 0\n"); got != "" {
		t.Errorf("%s is mounted", got)
	}
	if got := findMissingMount("/srv/images", "", mounts); got != "" {
		t.Errorf("%s is in no table", got)
	}
}

func TestUnmountedMetadataIsNotRepaired(t *testing.T) {
	f := &Dir{Root: t.TempDir(), state: State{Cluster: "a mesh"}}
	entry := "UUID=1 " + f.Path(CatalogDir) + " ext4 nofail 0 2\n"
	for mounts, isRefused := range map[string]bool{"": true, entry: false} {
		err := f.checkMetadataMounted(func(dir string) string { return findMissingMount(dir, entry, mounts) })
		if (err != nil) != isRefused {
			t.Errorf("with the mounts %q: %v", mounts, err)
		}
	}
}
