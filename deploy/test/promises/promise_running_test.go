//go:build linux && amd64

package promises

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// pod is what a script has started at the shop, or at the site "older", which reports as version 0.9.0 does.
type pod struct {
	site, repo string
	image      image
	reported   admin.RunningImage
	isReady    bool
	name       string // tells apart the pods of one image
}

const olderSite = "older"

// startPod starts or changes the pod of an image. It is ready unless how=crashing. how=old-agent reports no state, and with
// a platform the runtime names that manifest in place of the index. With "to" it names the image of the kind "rebuilt" in that
// repository, and with how=imported a digest that it has made up. how=unscheduled and how=ended add a second pod of the image.
func (w *world) startPod(ctx context.Context, s step) error {
	started := pod{site: s.at, repo: s.repo, image: buildImage(s.image), isReady: s.how != "crashing"}
	runs := started.image.Digest
	if s.platform != "" {
		runs = started.image.lastPlatform().Digest
	}
	name := w.nodeAt("shop").publicAddr() + "/" + s.repo + ":" + s.tag
	started.reported = admin.RunningImage{Name: name, Digest: runs, Platform: "linux/arm64"}
	switch s.how {
	case "":
		started.reported.State = admin.ContainerReady
	case "crashing":
		started.reported.State = admin.ContainerUnready
	case "imported":
		started.reported.State = admin.ContainerReady
		started.reported.Digest = digest.FromString(s.image)
	case "unscheduled":
		started.name = s.how
		started.isReady = false
		started.reported.State = admin.ContainerUnready
		started.reported.Phase = admin.PodUnscheduled
		started.reported.Digest = ""
	case "ended":
		started.name = s.how
		started.reported.Phase = admin.PodEnded
	}
	if s.to != "" {
		_, number, _ := strings.Cut(s.image, "-")
		started.reported.Digest = buildImage("rebuilt-" + number).Digest
	}
	if s.to != "" && s.to != s.repo {
		started.reported.AliasName = w.nodeAt("shop").publicAddr() + "/" + s.to
		started.reported.AliasDigest = started.reported.Digest
		started.reported.Digest = ""
	}

	w.removePod(s, started.name)
	w.pods = append(w.pods, started)
	return w.reportPods(ctx, s.at)
}

// endPod removes the pod of an image, or with "how" that second one.
func (w *world) endPod(ctx context.Context, s step) error {
	w.removePod(s, s.how)
	return w.reportPods(ctx, s.at)
}

func (w *world) removePod(s step, name string) {
	ended := buildImage(s.image).Digest
	w.pods = slices.DeleteFunc(w.pods, func(p pod) bool { return p.site == s.at && p.image.Digest == ended && p.name == name })
}

func (w *world) reportPods(ctx context.Context, site string) error {
	if site == olderSite {
		return w.reportAsOlderSite(ctx)
	}
	report := admin.MachineReport{Machine: "till", Expected: 1, Verdict: admin.MachineUsesMesh}
	for _, p := range w.pods {
		if p.site == site {
			report.Images = append(report.Images, p.reported)
		}
	}
	return w.shop.admin.ReportMachine(ctx, report)
}

// reportAsOlderSite confirms the current list and its blocks. A blocked image is only in use, and not stored.
func (w *world) reportAsOlderSite(ctx context.Context) error {
	if w.olderSecret == "" {
		token, err := w.operator().AddSite(ctx, admin.NewSite{Name: olderSite, SiteEdit: admin.SiteEdit{Allow: []string{"pos/**"}}})
		if err != nil {
			return err
		}
		secret := sitelist.NewSecret()
		request, _ := json.Marshal(sitelist.EnrolRequest{Token: token.Token, MeshID: olderSite, SecretHash: sitelist.HashSecret(secret)})
		if _, err := w.callAsOlderSite(ctx, http.MethodPost, sitelist.EnrolPath, request); err != nil {
			return err
		}
		w.olderSecret = secret
	}

	body, err := w.callAsOlderSite(ctx, http.MethodGet, sitelist.ListPath+"?directives="+sitelist.NoDirectives, nil)
	if err != nil {
		return err
	}
	list, err := sitelist.Decode(bytes.NewReader(body))
	if err != nil {
		return err
	}

	report := sitelist.Report{Instance: olderSite, Version: "v0.9.0", Complete: list.Hash, Current: list.Hash}
	report.Running = sitelist.RunningSummary{Machines: 1, UsingMesh: 1}
	for _, p := range w.pods {
		if p.site != olderSite {
			continue
		}
		report.Running.Images++
		if w.isBlocked(p) {
			report.Use.Images = append(report.Use.Images, sitelist.UsedImage{Repo: p.repo, Digest: p.reported.Digest, Running: true})
		} else {
			report.Running.Held++
		}
	}
	report.Use = report.Use.Limit(sitelist.MaxUseBytes)
	body, _ = json.Marshal(report.WithDirectives(list))
	return errorOf(w.callAsOlderSite(ctx, http.MethodPut, sitelist.ReportPath, body))
}

func (w *world) callAsOlderSite(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+w.nodeAt("centre").publicAddr()+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if w.olderSecret != "" {
		request.SetBasicAuth(sitelist.Credentials(olderSite, w.olderSecret))
	}
	response, err := w.http.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		err = fmt.Errorf("%s %s: %s: %s", method, path, response.Status, answer)
	}
	return answer, err
}

func (w *world) isBlocked(p pod) bool {
	return !p.hasEnded() && slices.ContainsFunc(w.blocked, func(b blockedImage) bool { return p.image.contains(b.Digest) })
}

func (p pod) hasEnded() bool { return p.reported.Phase == admin.PodEnded }

// judgeClaim reads a claim about pods, of which the script knows whether it is true. A false one may last until the next
// report arrives, unless how=at-once.
func (w *world) judgeClaim(ctx context.Context, c claim, s step, read func() (isClaimed, isTrue bool, _ error)) error {
	timeout := claimTimeout
	if w.expectsDenial {
		timeout = denialPeriod
	}
	var isClaimed, isTrue bool
	var readErr error
	_ = poll(ctx, timeout, func() error { // the variables have the result
		isClaimed, isTrue, readErr = read()
		if !isClaimed {
			return errNoClaim
		}
		return nil
	})

	if isClaimed && !isTrue && s.how != "at-once" {
		_ = poll(ctx, w.stretchTimeout(reactionTimeout), func() error {
			isClaimed, isTrue, readErr = read()
			if isClaimed && !isTrue {
				return errNoClaim
			}
			return readErr
		})
	}

	switch {
	case readErr != nil:
		return readErr
	case !isClaimed:
		return &denial{c, "the centre does not say so"}
	case !isTrue:
		return &violation{c, fmt.Errorf("the centre says so, but the pods are %+v", w.listReportedPods())}
	}
	w.tally.add(string(c), 1, 1)
	return nil
}

func (w *world) listReportedPods() (pods []admin.RunningImage) {
	for _, p := range w.pods {
		pods = append(pods, p.reported)
	}
	return pods
}

// checkRunning asks whether a site runs the image of a tag. That is true if all pods of the repository have it, and are ready.
func (w *world) checkRunning(ctx context.Context, s step) error {
	return w.judgeClaim(ctx, claimRunning, s, func() (isClaimed, isTrue bool, _ error) {
		found, err := w.operator().WhereAtSites(ctx, s.repo, s.tag, admin.SiteSelector{Site: s.at})
		pods := slices.DeleteFunc(slices.Clone(w.pods), func(p pod) bool { return p.site != s.at || p.repo != s.repo || p.hasEnded() })
		isBehind := func(p pod) bool { return !p.isReady || p.image.Digest != found.Digest }
		return found.Running > 0, len(pods) > 0 && !slices.ContainsFunc(pods, isBehind), err
	})
}

// checkNoBlockedRuns asks whether the status is free of warnings about blocks. That is true if no pod has a blocked image.
func (w *world) checkNoBlockedRuns(ctx context.Context, s step) error {
	return w.judgeClaim(ctx, claimNoBlockedRuns, s, func() (isClaimed, isTrue bool, _ error) {
		status, err := w.operator().Status(ctx)
		isAboutBlocks := func(warning admin.Warning) bool {
			return slices.Contains([]string{"blocks", "blocked-running", "site-running-images"}, warning.Code)
		}
		isOK := err == nil && !slices.ContainsFunc(status.Warnings, isAboutBlocks)
		return isOK, !slices.ContainsFunc(w.pods, w.isBlocked), err
	})
}

// awaitRunningBlocked returns an error until "block list" names the step's site as one that runs a blocked image.
func (w *world) awaitRunningBlocked(ctx context.Context, s step) error {
	list, err := w.operator().Blocks(ctx)
	if !slices.ContainsFunc(list.Running, func(site admin.SiteRunningBlocked) bool { return site.Name == s.at && len(site.Blocks) > 0 }) {
		return cmp.Or(err, fmt.Errorf("block list names %+v as running", list.Running))
	}
	return nil
}
