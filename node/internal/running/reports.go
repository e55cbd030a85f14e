package running

import (
	"cmp"
	"errors"
	"maps"
	"runtime"
	"slices"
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
	IsSilent bool   `json:"silent,omitempty"` // see admin.MachineSilent
}

// reportedImage is an image of a report. If the account cannot pull it from this mesh, its image has only a platform.
type reportedImage struct {
	image
	Name    string `json:"name"`
	Refusal string `json:"refusal,omitempty"`
	State   string `json:"state,omitempty"` // see admin.RunningImage.State
	// AliasDigest is a digest that is not known to be of the image's repository. AliasRepo is the one that the runtime names
	// for it, if the account may pull from that.
	AliasDigest digest.Digest `json:"unresolved,omitempty"`
	AliasRepo   string        `json:"aliasRepo,omitempty"`
	Phase       string        `json:"phase,omitempty"`
	NeverPulls  bool          `json:"neverPulls,omitempty"`

	pod     string        // see admin.RunningImage.Pod; members exchange it in machineView
	blocked digest.Digest // see admin.RunningImageStatus.Blocked; only selectBlocked sets it
}

func (one reportedImage) hasEnded() bool { return one.Phase == admin.PodEnded }

// describePod returns a text such as "pod shop/till-1 on n1".
func (one reportedImage) describePod(machine string) string {
	switch {
	case one.pod == "":
		return "a pod on " + machine
	case one.Phase == admin.PodUnscheduled:
		return "unscheduled pod " + one.pod
	case one.Phase == admin.PodTemplate:
		return "CronJob " + one.pod
	}
	return "pod " + one.pod + " on " + machine
}

// report is the latest report of a machine. It is immutable.
type report struct {
	machineState
	images   []reportedImage
	received time.Time
}

func (r *report) compare(other *report) int {
	return cmp.Or(cmp.Compare(r.Cluster, other.Cluster), cmp.Compare(r.Name, other.Name), cmp.Compare(r.Account, other.Account))
}

// withImagesOf returns r with the images of an earlier report, if its agent has not been able to list any since it started.
func (r *report) withImagesOf(earlier *report) *report {
	if !r.IsSilent || len(r.images) > 0 || earlier == nil {
		return r
	}
	return &report{r.machineState, earlier.images, r.received}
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
		id := machineID{account, r.Cluster, r.Machine}
		state := machineState{machineID: id, Expected: r.Expected, Verdict: r.Verdict, Cause: toPrintable(r.Cause)}
		if r.Verdict == admin.MachineSilent {
			state.Verdict = admin.MachineUnknown
			state.IsSilent = true
		}
		err = s.reports.put(&report{state, s.parseImages(r.Images, resolve), s.cfg.Now()})
	}
	if err != nil {
		s.refusedReports.Add(1)
	}
	return err
}

func checkReport(r admin.MachineReport) error {
	isName := func(name string) bool { return len(name) <= maxNameSize && name == toPrintable(name) }
	verdicts := []string{admin.MachineUsesMesh, admin.MachineBypassesMesh, admin.MachineUnknown, admin.MachineSilent}
	switch {
	case r.Machine == "" || !isName(r.Machine) || !isName(r.Cluster):
		return oci.ErrUnsupported.Because("a report needs a machine; its name and that of the cluster must be printable, and at most %d bytes", maxNameSize)
	case !slices.Contains(verdicts, r.Verdict):
		return oci.ErrUnsupported.Because("the verdict must be one of %s", strings.Join(verdicts, ", "))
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

// repoResolver returns the repository for a host and a name, if the reporting account may pull from it.
type repoResolver func(host, name string) (string, error)

// parseImages gives each image its repository. One that is refused does not fail the report, since any user of the
// cluster can name any image in a pod.
func (s *Service) parseImages(all []admin.RunningImage, resolve repoResolver) []reportedImage {
	parsed := make([]reportedImage, len(all))
	for n, one := range all {
		parsed[n] = s.parseImage(one, resolve)
	}
	return parsed
}

func (s *Service) parseImage(one admin.RunningImage, resolve repoResolver) reportedImage {
	parsed := reportedImage{Name: toPrintable(one.Name), NeverPulls: one.NeverPulls}
	parsed.pod = toPrintable(admin.Truncate(one.Pod, maxNameSize))

	// A state or a phase of a later version, or a misspelt one, must not pass for ready or for ended.
	parsed.State = one.State
	if one.State != "" && one.State != admin.ContainerReady {
		parsed.State = admin.ContainerUnready
	}
	if slices.Contains([]string{admin.PodUnscheduled, admin.PodTemplate, admin.PodEnded}, one.Phase) {
		parsed.Phase = one.Phase
	}

	i, err := s.parseReference(one, resolve)
	parsed.image = i
	if err != nil {
		parsed.image = image{Platform: i.Platform}
		parsed.Refusal = toPrintable(mirror.SummarizeError(err))
	}

	alias := cmp.Or(i.Digest, one.AliasDigest)
	if _, err := oci.ParseDigest(alias.String()); err != nil || parsed.Digest != "" {
		return parsed
	}
	parsed.AliasDigest = alias
	if host, name, err := (admin.RunningImage{Name: one.AliasName}).ParseName(); err == nil {
		if repo, err := resolve(host, name.Repo); err == nil {
			parsed.AliasRepo = repo
		}
	}
	return parsed
}

// parseReference returns the image that a container names. After an error, its platform is still valid or empty.
func (s *Service) parseReference(one admin.RunningImage, resolve repoResolver) (image, error) {
	host, name, err := one.ParseName()
	i := image{Zone: s.cfg.Zone, Tag: name.Tag, Digest: cmp.Or(name.Digest, one.Digest)}
	if name.Digest != "" { // a runtime then ignores the tag
		i.Tag = ""
	}
	if err == nil && i.Digest != "" {
		_, err = oci.ParseDigest(i.Digest.String())
	}

	platform := cmp.Or(one.Platform, "linux/"+runtime.GOARCH)
	if _, isValid := oci.ParsePlatform(platform); !isValid || len(platform) > maxPlatformSize {
		return i, errors.New("the platform is not of the form linux/arm64")
	}
	i.Platform = platform

	if err == nil {
		i.Repo, err = resolve(host, name.Repo)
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
	r = r.withImagesOf(t.latest[r.machineID])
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
