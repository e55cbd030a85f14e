package running

import (
	"cmp"
	"errors"
	"maps"
	"runtime"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	// reportTTL is how long a report says what its machine runs. An agent reports twice a minute.
	reportTTL = 5 * time.Minute

	// These limits apply to each account at each node, so that no account displaces another's machines.
	maxMachinesPerAccount = 5000
	maxImagesPerAccount   = 200_000 // an image counts once for each machine

	maxNameSize     = 253 // of a machine or a cluster, as in Kubernetes
	maxPlatformSize = 64
	maxTextSize     = 500
)

// machineID identifies a machine. The account is part of it, so that a report replaces only that account's own.
type machineID struct {
	Account string `json:"account"`
	Cluster string `json:"cluster,omitempty"`
	Name    string `json:"name"`
}

// machineState is a report without its images.
type machineState struct {
	machineID
	Expected int    `json:"expected,omitempty"`
	Verdict  string `json:"verdict"`
	Cause    string `json:"cause,omitempty"`
}

// reportedImage is an image of a report. If the account cannot pull it from this mesh, its image is zero.
type reportedImage struct {
	image
	Name    string `json:"name"`
	Refusal string `json:"refusal,omitempty"`
	State   string `json:"state,omitempty"` // see admin.RunningImage.State
	// Unresolved is the digest that the runtime names, if the image has none. Blocks apply to it too.
	Unresolved digest.Digest `json:"unresolved,omitempty"`

	blocked digest.Digest // see admin.RunningImageStatus.Blocked; only selectBlocked sets it
}

// report is the latest report of a machine. It is immutable.
type report struct {
	machineState
	images   []reportedImage
	received time.Time
}

type accountUsage struct{ machines, images int }

// reportTable holds the reports that this node has received.
type reportTable struct {
	mu       sync.Mutex
	latest   map[machineID]*report
	unstored map[machineID]*report // those of latest that StoreReports has not handled; they do not expire
	usage    map[string]accountUsage
}

// RecordReport implements api.Machines.
func (s *Service) RecordReport(account string, r admin.MachineReport, resolve func(host, name string) (string, error)) error {
	err := checkReport(r)
	if err == nil {
		state := machineState{machineID{account, r.Cluster, r.Machine}, r.Expected, r.Verdict, toPrintable(r.Cause)}
		err = s.reports.put(&report{state, s.resolveImages(r.Images, resolve), s.cfg.Now()})
	}
	if err != nil {
		s.refusedReports.Add(1)
	}
	return err
}

func checkReport(r admin.MachineReport) error {
	isName := func(name string) bool { return len(name) <= maxNameSize && name == toPrintable(name) }
	switch {
	case r.Machine == "" || !isName(r.Machine) || !isName(r.Cluster):
		return oci.ErrUnsupported.Because("a report needs a machine; its name and that of the cluster must be printable, and at most %d bytes", maxNameSize)
	case r.Verdict != admin.MachineUsesMesh && r.Verdict != admin.MachineBypassesMesh && r.Verdict != admin.MachineUnknown:
		return oci.ErrUnsupported.Because("the verdict must be %s, %s or %s", admin.MachineUsesMesh, admin.MachineBypassesMesh, admin.MachineUnknown)
	case r.Expected < 0 || r.Expected > 100*maxMachinesPerAccount:
		return oci.ErrUnsupported.Because("%d is not a plausible number of expected machines", r.Expected)
	case len(r.Images) > admin.MaxReportedImages:
		return oci.ErrUnsupported.Because("a report has at most %d images", admin.MaxReportedImages)
	}
	return nil
}

// toPrintable returns text as one short line without control characters.
func toPrintable(text string) string {
	return strings.Map(func(c rune) rune {
		if !unicode.IsPrint(c) {
			return ' '
		}
		return c
	}, admin.Truncate(text, maxTextSize))
}

// resolveImages gives each image its repository. One that is refused does not fail the report, since any user of the
// cluster can name any image in a pod.
func (s *Service) resolveImages(all []admin.RunningImage, resolve func(host, name string) (string, error)) []reportedImage {
	resolved := make([]reportedImage, len(all))
	for n, one := range all {
		i, err := s.resolveImage(one, resolve)
		resolved[n].Name = toPrintable(one.Name)
		if err != nil {
			resolved[n].Refusal = toPrintable(mirror.SummarizeError(err))
		} else {
			resolved[n].image = i
		}
		if d := cmp.Or(i.Digest, one.AliasDigest); resolved[n].Digest == "" && d.Validate() == nil {
			resolved[n].Unresolved = d
		}

		// A state of a later version, or a misspelt one, must not pass for ready.
		resolved[n].State = one.State
		if one.State != "" && one.State != admin.ContainerReady {
			resolved[n].State = admin.ContainerUnready
		}
	}
	return resolved
}

func (s *Service) resolveImage(one admin.RunningImage, resolve func(host, name string) (string, error)) (image, error) {
	host, name, err := one.ParseName()
	i := image{Zone: s.cfg.Zone, Tag: name.Tag, Digest: cmp.Or(name.Digest, one.Digest), Platform: cmp.Or(one.Platform, "linux/"+runtime.GOARCH)}
	if name.Digest != "" { // a runtime then ignores the tag
		i.Tag = ""
	}
	if err == nil && i.Digest != "" {
		_, err = oci.ParseDigest(i.Digest.String())
	}
	if _, isValid := oci.ParsePlatform(i.Platform); !isValid || len(i.Platform) > maxPlatformSize || i.Platform != toPrintable(i.Platform) || strings.Contains(i.Platform, ",") {
		err = errors.New("the platform is not of the form linux/arm64")
	}
	if err == nil {
		i.Repo, err = resolve(host, name.Repo)
	}
	if err == nil && i.Digest == "" && one.AliasDigest.Validate() == nil {
		if _, err := s.cfg.Catalog.ManifestHere(i.Repo, one.AliasDigest); err == nil {
			i.Digest = one.AliasDigest
		}
	}
	return i, err
}

func (t *reportTable) put(r *report) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.latest == nil {
		t.latest = map[machineID]*report{}
		t.unstored = map[machineID]*report{}
		t.usage = map[string]accountUsage{}
	}
	usage := t.usage[r.Account]
	if last := t.latest[r.machineID]; last != nil {
		usage.images -= len(last.images)
	} else {
		usage.machines++
	}
	usage.images += len(r.images)
	if usage.machines > maxMachinesPerAccount || usage.images > maxImagesPerAccount {
		return oci.ErrTooManyRequests.Because("an account reports at most %d machines, with %d images in all; give each cluster its own", maxMachinesPerAccount, maxImagesPerAccount)
	}
	t.latest[r.machineID] = r
	t.unstored[r.machineID] = r
	t.usage[r.Account] = usage
	return nil
}

// listCurrent returns the reports that are younger than reportTTL.
func (t *reportTable) listCurrent(now time.Time) (current []*report) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.latest {
		if now.Sub(r.received) < reportTTL {
			current = append(current, r)
		}
	}
	return current
}

func (t *reportTable) isEmpty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.latest) == 0
}

func (t *reportTable) listUnstored() map[machineID]*report {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.unstored)
}

// markStored records that the union has the given reports, and drops all stored ones that are older than reportTTL.
func (t *reportTable) markStored(stored map[machineID]*report, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.unstored, func(id machineID, r *report) bool { return stored[id] == r })
	for id, r := range t.latest {
		if now.Sub(r.received) < reportTTL || t.unstored[id] != nil {
			continue
		}
		delete(t.latest, id)
		if usage := t.usage[id.Account]; usage.machines > 1 {
			t.usage[id.Account] = accountUsage{usage.machines - 1, usage.images - len(r.images)}
		} else {
			delete(t.usage, id.Account)
		}
	}
}
