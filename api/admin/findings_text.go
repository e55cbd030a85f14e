package admin

import (
	"fmt"
	"strings"
	"time"
)

// maxPlacesInText is the number of places of one kind up to which a text names them.
const maxPlacesInText = 3

// Name returns the repository with the first tag, or with the start of the digest by which clients know the image.
func (i VulnerableImage) Name() string {
	if len(i.Tags) > 0 {
		return i.Repository + ":" + i.Tags[0]
	}
	d := i.Digest
	if len(i.Indexes) > 0 {
		d = i.Indexes[0]
	}
	_, hex, _ := strings.Cut(d.String(), ":")
	return fmt.Sprintf("%s@%.12s", i.Repository, hex)
}

// String returns a text such as "served at 38 sites; runs in cluster dc1", or "" without any place.
func (p ImagePlaces) String() string {
	var parts []string
	add := func(places Places, verb, prefix, noun string) {
		switch {
		case places.Count == 0:
		case places.Count <= min(len(places.Names), maxPlacesInText):
			parts = append(parts, verb+" "+prefix+strings.Join(places.Names, ", "))
		default:
			parts = append(parts, verb+" "+Pluralize(places.Count, noun, noun+"s"))
		}
	}
	add(p.ServedAt, "served at", "", "site")
	add(p.MayBeServedAt, "may be served at", "", "site")
	add(p.RunsAt, "runs at", "", "site")
	add(p.UsedAt, "recently used at", "", "site")
	add(p.RunsIn, "runs in", "cluster ", "cluster")
	add(p.RunsOn, "runs on", "", "Kubernetes node")
	add(p.PinnedIn, "pinned in", "zone ", "zone")
	return strings.Join(parts, "; ")
}

// String returns a text such as "2 images are not scanned, 1 Kubernetes node has not reported", or "" if nothing is unknown.
func (u ScanUnknowns) String() string {
	var parts []string
	add := func(n int, one, many, rest string) {
		if n > 0 {
			parts = append(parts, Pluralize(n, one, many)+" "+rest)
		}
	}
	add(u.NotScanned, "image is", "images are", "not scanned")
	add(u.Unfetched, "platform of an image in use was", "platforms of images in use were", "never fetched or scanned")
	add(u.Failed, "scan has", "scans have", "failed")
	withGap := u.EndOfLife + u.UnsupportedOS + u.UnknownCoverage + u.SkippedPackages
	add(u.Empty-withGap, "image has", "images have", "no packages that the scanner knows")
	add(u.EndOfLife, "image has", "images have", "an OS past its end of life")
	add(u.UnsupportedOS, "image has", "images have", "an OS that the scanner does not support")
	add(u.UnknownCoverage, "image has", "images have", "an OS release that the database may lack")
	add(u.SkippedPackages, "image has", "images have", "packages that the scanner skipped")
	add(u.OldFormat, "image was", "images were", "scanned by an earlier version of flotilla")
	add(u.Outdated, "image was", "images were", "scanned with an older database")
	add(u.Outside, "running image does", "running images do", "not come from the mesh")
	add(u.SiteCount, "site has", "sites have", "not sent a complete and current report")
	add(u.Machines, "Kubernetes node has", "Kubernetes nodes have", "not reported")
	add(u.Members.Count, "member has", "members have", "not answered")
	if u.ImagesHidden {
		parts = append(parts, "images hidden from your account")
	}
	if u.PlacesHidden {
		parts = append(parts, "locations hidden from your account")
	}
	return strings.Join(parts, ", ")
}

// DescribeAge returns a text such as "the database is 9 hours old", or why there is no result.
func (s ScanInfo) DescribeAge(now time.Time) string {
	switch hours := max(0, int(now.Sub(s.Database).Hours())); {
	case s.Problem != "":
		return s.Problem
	case s.Database.IsZero():
		return "the age of the database is unknown"
	case hours < 48:
		return "the database is " + Pluralize(hours, "hour", "hours") + " old"
	default:
		return fmt.Sprintf("the database is %d days old", hours/24)
	}
}
