package datadir

import "testing"

func TestMissingMount(t *testing.T) {
	const fstab = `# /etc/fstab: static file system information.
UUID=1 /            ext4 errors=remount-ro 0 1
UUID=2 none         swap sw 0 0
#UUID=5 /var ext4 defaults 0 2
UUID=6 /mnt/short ext4
UUID=7 /mnt/incomplete

UUID=3 /srv/images/ ext4 nofail 0 2
UUID=4 /mnt/two\040words xfs defaults 0 2
tmpfs  /tmp         tmpfs defaults 0 0
`
	const mounts = "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n21 20 0:30 / /tmp rw - tmpfs tmpfs rw\n"
	for dir, want := range map[string]string{
		"/srv/images":          "/srv/images",
		"/srv/images/flotilla": "/srv/images",
		"/srv/images2":         "",
		"/srv":                 "",
		"/mnt/two words/data":  "/mnt/two words",
		"/tmp/data":            "",
		"/var/lib/flotilla":    "",
		"/mnt/short":           "/mnt/short",
		"/mnt/incomplete":      "",
		"/none":                "",
	} {
		if got := findMissingMount(dir, fstab, mounts); got != want {
			t.Errorf("%s waits for %q, want %q", dir, got, want)
		}
	}
	if got := findMissingMount("/srv/images", fstab, mounts+"22 20 0:31 / /srv/images rw - autofs systemd-1 rw\n"); got != "" {
		t.Errorf("%s is mounted", got)
	}
	if got := findMissingMount("/srv", "UUID=1 / ext4\nUUID=2 /srv ext4\n", "20 1 8:1\n"); got != "/srv" {
		t.Errorf("without a usable table of mounts, /srv waits for %q, want /srv", got)
	}
	if got := findMissingMount("/srv/images", "", mounts); got != "" {
		t.Errorf("%s is in no table", got)
	}
}

func TestDirectoryBoundOntoItselfIsNoDisk(t *testing.T) {
	const (
		root      = "20 1 8:1 / / ro shared:1 - ext4 /dev/sda1 rw\n"
		bind      = "30 20 8:1 /srv/registry /srv/registry rw master:1 - ext4 /dev/sda1 rw\n"
		btrfsRoot = "20 1 0:25 /@ / ro - btrfs /dev/sda1 rw,subvol=/@\n"
	)
	cases := []struct {
		name      string
		source    string // in fstab
		mountinfo string
		isMissing bool
	}{
		{"ReadWritePaths= without the disk", "UUID=1", root + bind, true},
		{"two such binds", "UUID=1", root + bind + "31 30 8:1 /srv/registry /srv/registry rw - ext4 /dev/sda1 rw\n", true},
		{"a bind within another disk", "UUID=1", root +
			"21 20 8:2 / /srv rw - ext4 /dev/sda2 rw\n30 21 8:2 /registry /srv/registry rw - ext4 /dev/sda2 rw\n", true},
		{"a bind within a subvolume", "UUID=1", btrfsRoot + "30 20 0:25 /@/srv/registry /srv/registry rw - btrfs /dev/sda1 rw,subvol=/@\n", true},
		{"a bind on top of the disk", "UUID=1", root +
			"21 20 8:2 / /srv/registry rw - ext4 /dev/sda2 rw\n30 21 8:2 / /srv/registry rw - ext4 /dev/sda2 rw\n", false},
		{"the same path of another disk", "/mnt/srv/registry", root + "30 20 8:2 /srv/registry /srv/registry rw - ext4 /dev/sda2 rw\n", false},
		{"another path of the same disk", "/data", root + "30 20 8:1 /data /srv/registry rw - ext4 /dev/sda1 rw\n", false},
		{"a nested subvolume", "UUID=1", btrfsRoot +
			"30 20 0:25 /@/srv/registry /srv/registry rw - btrfs /dev/sda1 rw,subvol=/@/srv/registry\n", false},
		{"a mount whose parent is outside a chroot", "UUID=1", bind, false},
		{"a bind that fstab asks for", "/srv/registry/", root + bind, false},
	}
	for _, c := range cases {
		point := findMissingMount("/srv/registry/data", c.source+" /srv/registry auto nofail 0 0\n", c.mountinfo)
		if isMissing := point != ""; isMissing != c.isMissing {
			t.Errorf("%s: the disk counts as missing: %t, want %t", c.name, isMissing, c.isMissing)
		}
	}
}

func TestUnmountedMetadataIsNotRepaired(t *testing.T) {
	for name, row := range map[string]struct {
		mesh                              string
		isMounted, hasMetadata, isRefused bool
	}{
		"the disk is missing":           {mesh: "a mesh", isRefused: true},
		"it is mounted, and empty":      {mesh: "a mesh", isMounted: true},
		"the metadata lies below it":    {mesh: "a mesh", hasMetadata: true},
		"the node has no mesh to leave": {},
	} {
		f := &Dir{Root: t.TempDir()}
		if row.hasMetadata {
			f = newMemberDir(t)
		}
		f.state.Cluster = row.mesh
		entry := "UUID=1 " + f.Path(CatalogDir) + " ext4 nofail 0 2\n"
		mounts := ""
		if row.isMounted {
			mounts = "21 20 8:2 / " + f.Path(CatalogDir) + " rw - ext4 /dev/sda2 rw\n"
		}

		err := f.checkMetadataMounted(func(dir string) string { return findMissingMount(dir, entry, mounts) })
		if (err != nil) != row.isRefused {
			t.Errorf("%s: the check gives %v, want a refusal: %v", name, err, row.isRefused)
		}
	}
}

// In a chroot, the table of mounts lacks the root.
func TestRootIsAlwaysMounted(t *testing.T) {
	if got := findMissingMount("/", "/dev/sda1 / ext4 defaults 0 1\n", ""); got != "" {
		t.Errorf("the missing mount of the root is %q, want none", got)
	}
}
