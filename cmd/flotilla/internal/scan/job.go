package scan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	saveInterval = 5 * time.Minute
	// stopTimeout is how long a save may continue after an interrupt.
	stopTimeout = 45 * time.Second
	// unconfirmedTTL is how long the findings of a deleted image outlive its last scan if no place has reported it, but some
	// are silent. A large fleet always has a silent site, so without it the result would only grow.
	unconfirmedTTL = 365 * 24 * time.Hour
)

// summary counts the platform manifests of a run by their outcome.
type summary struct {
	Scanner  string    `json:"scanner"`
	Database time.Time `json:"database,omitzero"`
	Scanned  int       `json:"scanned"`
	Empty    int       `json:"empty"`
	Failed   int       `json:"failed"`
	Refused  int       `json:"refused"` // blocked, or deleted during the run
	Skipped  int       `json:"skipped"`
	Waiting  int       `json:"waiting,omitempty"` // left for a later round of --watch
}

func (s summary) String() string {
	waiting := ""
	if s.Waiting > 0 {
		waiting = fmt.Sprintf(", %d waiting", s.Waiting)
	}
	return fmt.Sprintf("%d scanned, %d empty, %d failed, %d blocked or deleted, %d already scanned with this database%s; %s",
		s.Scanned, s.Empty, s.Failed, s.Refused, s.Skipped, waiting, admin.ScanInfo{Database: s.Database}.DescribeAge(time.Now()))
}

// job is one run of the command. A watcher uses one job for all its rounds.
type job struct {
	client   *client.Client
	account  string
	scanner  *scanner
	patterns []string
	rescan   bool
	reset    bool
	log      io.Writer
	bar      *progress.Bar

	store   *store
	targets map[digest.Digest][]admin.ScanTarget // one for each repository that has the manifest
	unsaved []*scanresult.Result
	summary summary
}

func (j *job) run(ctx context.Context) error {
	list, err := j.fetchTargets(ctx)
	if err != nil {
		return err
	}
	if err := j.openStore(ctx, list); err != nil {
		return err
	}
	if err := j.prepareScanner(ctx); err != nil {
		return err
	}
	queue := j.planScans(list.Targets, j.isDue)
	j.store.dropped = j.findGoneImages(ctx, list)
	return j.scanAll(ctx, queue)
}

// openStore loads the stored result. After an error, the job keeps the store that it had.
func (j *job) openStore(ctx context.Context, list admin.ScanTargets) error {
	if list.Open {
		if err := j.scanner.pullAs(list.Scanning.Robot); err != nil {
			return err
		}
	}
	s := &store{client: j.client, repo: list.Scanning.Repository, robot: list.Scanning.Robot, isOpen: list.Open}
	if err := s.load(ctx, list.Result, j.reset); err != nil {
		return err
	}
	j.store = s
	return nil
}

func (j *job) prepareScanner(ctx context.Context) error {
	j.bar.Show(0, 0, "preparing the scanner's database")
	j.scanner.warn = j.warn
	if err := j.scanner.prepare(ctx); err != nil {
		return errors.New(cli.QuoteIfUnprintable(err.Error()))
	}
	return nil
}

// fetchTargets returns what to scan, unless the mesh would ignore or refuse the result.
func (j *job) fetchTargets(ctx context.Context) (admin.ScanTargets, error) {
	list, err := j.client.ScanTargets(ctx, j.patterns)
	switch {
	case j.account == "" && client.StatusCode(err) == http.StatusUnauthorized:
		return list, cli.NewUsageError(errors.New("a scan needs its robot: add --username and --password-file, or use flotilla login"))
	case err != nil:
		return list, err
	case !list.Open && j.account != list.Scanning.Robot:
		return list, fmt.Errorf("the mesh accepts only the scans of the robot %q, not those of %q", list.Scanning.Robot, j.account)
	case list.Refusal != "":
		return list, explainRefusal(list.Scanning.Repository, list.Refusal)
	}
	return list, nil
}

// explainRefusal adds the remedy. Patterns of repositories have no exceptions, so only a narrower one exempts the result.
func explainRefusal(repo, reason string) error {
	return fmt.Errorf("the mesh refuses the result in %s: %s. The robot needs pull, list, push and delete there, and the patterns of "+
		`immutable, require and full quotas must leave it out: unlike "**", "*/*/**" matches only names with a slash`,
		repo, cli.QuoteIfUnprintable(reason))
}

// planScans returns the manifests to scan. New ones come first, and then those that have waited longest, so that
// runs that are always cut short still reach every image.
func (j *job) planScans(targets []admin.ScanTarget, isDue func(digest.Digest) bool) (queue []digest.Digest) {
	images := j.store.result.Images
	j.targets = map[digest.Digest][]admin.ScanTarget{}
	for _, t := range targets {
		if j.targets[t.Digest] == nil && isDue(t.Digest) {
			queue = append(queue, t.Digest)
		}
		j.targets[t.Digest] = append(j.targets[t.Digest], t)
	}
	for d, image := range images {
		images[d] = addNames(image, j.targets[d])
	}
	j.summary = summary{Scanner: j.scanner.version.scanner, Database: j.scanner.version.databaseAt, Skipped: len(j.targets) - len(queue)}
	slices.SortStableFunc(queue, func(a, b digest.Digest) int { return images[a].AttemptedAt.Compare(images[b].AttemptedAt) })
	return queue
}

func (j *job) isDue(d digest.Digest) bool { return j.rescan || !j.isCurrent(j.store.result.Images[d]) }

// isCurrent reports whether this scanner has scanned the image with this database, or with a newer one. A database
// with a date in the future is not newer.
func (j *job) isCurrent(image scanresult.Image) bool {
	v := j.scanner.version
	if image.State() == scanresult.Failed || image.Revision < scanresult.Revision || image.Scanner != v.scanner || v.databaseAt.IsZero() {
		return false
	}
	return image.DatabaseAt.Equal(v.databaseAt) || (image.DatabaseAt.After(v.databaseAt) && image.DatabaseAt.Before(time.Now()))
}

// addNames records where the mesh has the image. scanresult.Merge removes the duplicates.
func addNames(image scanresult.Image, targets []admin.ScanTarget) scanresult.Image {
	for _, t := range targets {
		image.Repositories = append(image.Repositories, t.Repository)
		image.Indexes = append(image.Indexes, t.Indexes...)
		image.Platform = max(image.Platform, t.Platform)
	}
	return image
}

// findGoneImages returns the images of the result that the mesh neither holds nor uses, with their last attempts.
func (j *job) findGoneImages(ctx context.Context, list admin.ScanTargets) map[digest.Digest]time.Time {
	used := map[digest.Digest]bool{}
	for _, t := range slices.Concat(list.Targets, list.Absent) {
		used[t.Digest] = true
		for _, index := range t.Indexes {
			used[index] = true
		}
	}
	gone := map[digest.Digest]time.Time{}
	for d, image := range j.store.result.Images {
		isUsed := used[d] || slices.ContainsFunc(image.Indexes, func(index digest.Digest) bool { return used[index] })
		if isUsed || (list.Partial && time.Since(image.AttemptedAt) < unconfirmedTTL) {
			continue
		}
		mayBeHeld := slices.ContainsFunc(image.Repositories, func(repo string) bool {
			_, err := j.client.Outline(ctx, repo, d.String())
			return !isGone(err)
		})
		if !mayBeHeld {
			gone[d] = image.AttemptedAt
		}
	}
	return gone
}

// newSaveContext returns a context that ends stopTimeout after ctx.
func newSaveContext(ctx context.Context) (context.Context, context.CancelFunc) {
	saveCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(stopTimeout, cancel) })
	return saveCtx, func() {
		stop()
		cancel()
	}
}

func (j *job) scanAll(ctx context.Context, queue []digest.Digest) error {
	saveCtx, cancel := newSaveContext(ctx)
	defer cancel()

	savedAt := time.Now()
	for n := range queue {
		if time.Since(savedAt) >= saveInterval {
			if err := j.save(saveCtx); err != nil { // the next save includes these scans
				j.warn(err)
			}
			savedAt = time.Now()
		}
		if _, isInterrupted := j.scanAndLog(ctx, queue, n); isInterrupted {
			if err := j.save(saveCtx); err != nil {
				return err
			}
			return fmt.Errorf("interrupted after %d of %d scans, which are saved", n, len(queue))
		}
	}
	return j.save(saveCtx)
}

// scanAndLog is scanOne for queue[n], with its progress and its line of output.
func (j *job) scanAndLog(ctx context.Context, queue []digest.Digest, n int) (outcome scanresult.Image, isInterrupted bool) {
	target := j.targets[queue[n]][0]
	name := strings.TrimSpace(target.Repository + "@" + cli.ShortDigest(target.Digest) + " " + cli.QuoteIfUnprintable(target.Platform))
	j.bar.Show(int64(n), int64(len(queue)), name)
	outcome, isInterrupted = j.scanOne(ctx, target)
	if !isInterrupted {
		j.bar.Clear()
		fmt.Fprintf(j.log, "[%d/%d] %s: %s\n", n+1, len(queue), name, describeOutcome(outcome))
	}
	return outcome, isInterrupted
}

// scanOne scans a manifest and records the outcome, unless the run is interrupted.
func (j *job) scanOne(ctx context.Context, target admin.ScanTarget) (_ scanresult.Image, isInterrupted bool) {
	image, findings, err := j.scanner.scan(ctx, target)
	// The later attempt wins a merge, also if the previous run's clock was ahead.
	now := time.Now()
	if previous := j.store.result.Images[target.Digest].AttemptedAt; !now.After(previous) {
		now = previous.Add(time.Nanosecond)
	}
	image.AttemptedAt = now
	var refusal error
	if err != nil {
		refusal = j.findRefusal(ctx, target)
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return image, true
	case refusal != nil:
		image.Error = refusal.Error()
		j.summary.Refused++
	case err != nil:
		// Those who may pull the manifest from another repository see the error too.
		image.Error = strings.NewReplacer("/"+target.Repository+"/", "/…/", "/"+target.Repository+"@", "/…@").Replace(err.Error())
		j.summary.Failed++
	case image.IsEmpty:
		image.ScannedAt = now
		j.summary.Empty++
	default:
		image.ScannedAt = now
		j.summary.Scanned++
	}
	image = addNames(image, j.targets[target.Digest])
	result := scanresult.Merge(&scanresult.Result{Findings: findings, Images: map[digest.Digest]scanresult.Image{target.Digest: image}})
	j.unsaved = append(j.unsaved, result)
	return result.Images[target.Digest], false
}

// findRefusal returns the reason if the image is blocked or deleted, which is no fault of the scanner.
func (j *job) findRefusal(ctx context.Context, target admin.ScanTarget) error {
	body, err := j.client.OpenFile(ctx, target.Repository, target.Digest, target.Digest)
	if err == nil {
		body.Close()
		return nil
	}
	if isGone(err) {
		return errors.New(scanresult.DeletedMessage)
	}
	if refusal, ok := errors.AsType[*client.Error](err); ok {
		if d, _ := oci.ParseBlockedMessage(refusal.Message); d != "" {
			return refusal
		}
	}
	return nil
}

func describeOutcome(image scanresult.Image) string {
	findings := cli.Pluralize(len(image.Findings), "finding")
	switch {
	case image.State() == scanresult.Failed:
		return "failed: " + image.Error
	case image.Gap != "":
		gap := admin.FindingSummary{State: admin.ScanEmpty, Gap: admin.ScanGap(image.Gap)}.DescribeGap()
		return fmt.Sprintf("empty: %s; %s, %s", gap, findings, cmp.Or(image.OS, "no OS detected"))
	case image.IsEmpty && image.OS != "":
		return fmt.Sprintf("empty: the scanner has no packages or no advisories for %s; %s elsewhere", image.OS, findings)
	case image.IsEmpty:
		return "empty: the scanner found no packages, or not their OS; " + findings
	case image.OS == "":
		return findings + ", no OS detected"
	}
	return findings + ", " + image.OS
}

// mergeScans moves the unsaved scans into the store's result, in memory.
func (j *job) mergeScans() {
	j.store.result = j.mergeWithinLimits()
	j.unsaved = nil
}

func (j *job) save(ctx context.Context) error {
	j.mergeScans()
	err := j.store.save(ctx)
	if client.StatusCode(err) == http.StatusForbidden {
		return explainRefusal(j.store.repo, err.Error())
	}
	if err != nil {
		return fmt.Errorf("saving the result in %s: %w", j.store.repo, err)
	}
	return nil
}

// mergeWithinLimits adds the unsaved scans to the result. If that would pass a limit of the format, those with the most
// findings fail instead, so that they do not cost the scans of all other images.
func (j *job) mergeWithinLimits() *scanresult.Result {
	slices.SortStableFunc(j.unsaved, func(a, b *scanresult.Result) int { return measureFindings(b) - measureFindings(a) })
	for failed := 0; ; {
		merged := scanresult.Merge(append(slices.Clip(j.unsaved), j.store.result)...)
		j.store.omitDropped(merged)
		if failed == len(j.unsaved) || len(j.unsaved[failed].Findings) == 0 { // the save reports any remaining excess
			return merged
		}
		_, err := scanresult.Encode(merged)
		if err == nil {
			return merged
		}
		// The number doubles, because each round encodes the whole result.
		for end := min(2*failed+1, len(j.unsaved)); failed < end && len(j.unsaved[failed].Findings) > 0; failed++ {
			j.failScan(j.unsaved[failed], fmt.Errorf("the result has no room for the image's findings; let the scanner ignore more (%w)", err))
		}
	}
}

// measureFindings counts the findings and their aliases.
func measureFindings(result *scanresult.Result) (size int) {
	for _, f := range result.Findings {
		size += 1 + len(f.Aliases)
	}
	return size
}

// failScan turns an unsaved, successful scan into a failed attempt.
func (j *job) failScan(scan *scanresult.Result, cause error) {
	scan.Findings = nil
	for d, image := range scan.Images {
		if image.IsEmpty {
			j.summary.Empty--
		} else {
			j.summary.Scanned--
		}
		j.summary.Failed++
		scan.Images[d] = addNames(scanresult.Image{AttemptedAt: image.AttemptedAt, Error: cause.Error()}, j.targets[d])
		j.warn(fmt.Errorf("%s@%s: %w", j.targets[d][0].Repository, cli.ShortDigest(d), cause))
	}
}

func (j *job) warn(err error) {
	j.bar.Clear()
	fmt.Fprintln(j.log, "warning:", cli.QuoteIfUnprintable(err.Error()))
}
