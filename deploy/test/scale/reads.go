package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/opencontainers/go-digest"
)

const (
	// maxReadGrowth is the goal for the CPU time of a request in the large registry, relative to the small one.
	maxReadGrowth = 2
	// minReadCPU is the least time that a ratio is based on. Timers and the garbage collector add about as much.
	minReadCPU = 5 * time.Millisecond
	readRounds = 7
	// askedRepo has the images v0 to v9 in each shape. Its name is the start of many others.
	askedRepo = "team/app1"
)

// shape is one way to spread the tags over repositories.
type shape struct {
	name   string
	repoOf layout
}

var shapes = []shape{
	{"in one repository", func(int) string { return askedRepo }},
	{"ten in each", func(image int) string { return fmt.Sprint("team/app", 1+image/10) }},
}

// readJob is one row of the table.
type readJob struct {
	name    string
	hasGoal bool // a job without a goal runs once
	// measure returns the node's CPU time for one round.
	measure func(ctx context.Context, p *process, round int) (time.Duration, error)
}

// listReadJobs returns the jobs in their order. The first list after a start ranks the tags of a large repository, so it
// has a row of its own.
func listReadJobs() []readJob {
	return []readJob{
		{"images NAME, first after a start", false, measureCommand("images", askedRepo)},
		{"images NAME", true, measureCommand("images", askedRepo)},
		{"tags NAME --limit 10, first after a start", false, measureCommand("tags", askedRepo, "--limit", "10")},
		{"tags NAME --limit 10", true, measureCommand("tags", askedRepo, "--limit", "10")},
		{"rm NAME:TAG", true, func(ctx context.Context, p *process, round int) (time.Duration, error) {
			return measureCommand("rm", "--yes", fmt.Sprint(askedRepo, ":v", 1+round))(ctx, p, round)
		}},
		{"the first push with a quota", true, measureFirstPush},
		{"pin add --site --newest 3", false, measureCommand("pin", "add", "--site", "s1", "--repo", askedRepo, "--newest", "3")},
	}
}

// measureReads prints the CPU time of each job with both numbers of images. The goal applies to the last build.
func measureReads(ctx context.Context, dir string, builds []*build, sizes []int) error {
	if len(sizes) != 2 {
		return errors.New("-reads needs two numbers of images")
	}

	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	defer table.Flush()
	fmt.Fprintf(table, "ms of the node's CPU\ttags\tbuild\t%d\t%d\tratio\tgoal: %d\n", sizes[0], sizes[1], maxReadGrowth)

	for _, s := range shapes {
		var seeds []*seed
		for _, n := range sizes {
			log.Printf("writing %d images, %s", n, s.name)
			written, err := writeSeed(ctx, filepath.Join(dir, fmt.Sprint(n), "seed"), n, s.repoOf)
			if err != nil {
				return err
			}
			seeds = append(seeds, written)
		}

		for i, b := range builds {
			err := measureReadsOfBuild(ctx, b, seeds, func(job readJob, small, large time.Duration) {
				ratio := float64(max(large, minReadCPU)) / float64(max(small, minReadCPU))
				verdict := "-"
				if job.hasGoal && i == len(builds)-1 {
					verdict = judgeReadGrowth(ratio)
				}
				fmt.Fprintf(table, "%s\t%s\t%s\t%.1f\t%.1f\t%.1f\t%s\n",
					job.name, s.name, b.label, 1000*small.Seconds(), 1000*large.Seconds(), ratio, verdict)
			})
			if err != nil {
				return fmt.Errorf("%s, %s: %w", b.label, s.name, err)
			}
		}

		for _, written := range seeds {
			if err := os.RemoveAll(filepath.Dir(written.dir)); err != nil {
				return err
			}
		}
	}
	return nil
}

func judgeReadGrowth(ratio float64) string {
	if ratio <= maxReadGrowth {
		return "met"
	}
	return "BELOW GOAL"
}

// measureReadsOfBuild runs a node for each of two seeds. They take turns. report gets the least times of each job,
// because a scrub or a pass that runs beside a round only adds to it.
func measureReadsOfBuild(ctx context.Context, b *build, seeds []*seed, report func(job readJob, small, large time.Duration)) (err error) {
	var nodes []*process
	for _, s := range seeds {
		m, startErr := newMeasurement(b, s)
		if startErr != nil {
			return startErr
		}
		defer func() { err = errors.Join(err, m.close()) }()

		log.Printf("%s: restoring %d images", b.label, s.images)
		if err := m.restoreSeed(ctx); err != nil {
			return err
		}
		if err := m.measureStart(ctx); err != nil {
			return err
		}
		nodes = append(nodes, m.node)
	}

	for _, job := range listReadJobs() {
		log.Printf("%s: %s", b.label, job.name)
		var samples [2][]time.Duration
		for round := 0; round == 0 || (job.hasGoal && round < readRounds); round++ {
			for i, node := range nodes {
				if round == 0 {
					if err := node.waitUntilQuiet(ctx, "it is idle", func() bool { return true }); err != nil {
						return err
					}
				}

				cpu, err := job.measure(ctx, node, round)
				if err != nil {
					return fmt.Errorf("%s: %w", job.name, err)
				}
				samples[i] = append(samples[i], cpu)
			}
		}
		report(job, slices.Min(samples[0]), slices.Min(samples[1]))
	}
	return nil
}

func measureCommand(args ...string) func(context.Context, *process, int) (time.Duration, error) {
	return func(ctx context.Context, p *process, _ int) (time.Duration, error) {
		return p.measureCPU(func() error { return p.runCommand(ctx, args...) })
	}
}

// measureFirstPush restarts the node, and pushes as soon as it serves. The result includes the work that every start
// causes, as far as it runs during the push.
func measureFirstPush(ctx context.Context, p *process, round int) (time.Duration, error) {
	if round == 0 {
		if err := p.runCommand(ctx, "quota", "set", "**", "500GiB"); err != nil {
			return 0, err
		}
	}

	p.stop()
	if err := p.start(ctx); err != nil {
		return 0, err
	}

	return p.measureCPU(func() error { return p.pushImage(ctx, fmt.Sprint("pushed", round)) })
}

// measureCPU returns the node's CPU time during work. It adds up the threads, whose times are finer than cpuTime.
func (p *process) measureCPU(work func() error) (sum time.Duration, _ error) {
	before := p.readThreadTimes()
	if err := work(); err != nil {
		return 0, err
	}

	for thread, after := range p.readThreadTimes() {
		sum += after - before[thread]
	}
	if sum == 0 {
		return 0, errors.New("this kernel does not report CPU times in /proc/PID/task/TID/schedstat")
	}
	return sum, nil
}

func (p *process) readThreadTimes() map[string]time.Duration {
	times := map[string]time.Duration{}
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", p.cmd.Process.Pid)) // the pattern is valid
	for _, file := range files {
		var onCPU time.Duration
		content, _ := os.ReadFile(file) // the thread may have ended
		if _, err := fmt.Sscan(string(content), &onCPU); err == nil {
			times[file] = onCPU
		}
	}
	return times
}

func (p *process) runCommand(ctx context.Context, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	cmd := exec.CommandContext(ctx, p.binary, args...)
	cmd.Env = append(os.Environ(), "FLOTILLA_SERVER=http://"+p.public, "FLOTILLA_SECRET_FILE="+p.secretFile)
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("flotilla %s: %w: %s", strings.Join(args, " "), err, output)
	}
	return nil
}

// pushImage pushes a new image that has only a configuration.
func (p *process) pushImage(ctx context.Context, tag string) error {
	config := fmt.Sprintf(`{"author":%q}`, rand.Text())
	d := digest.FromString(config)
	if err := p.upload(ctx, http.MethodPost, "blobs/uploads/?digest="+d.String(), "application/octet-stream", config); err != nil {
		return err
	}

	descriptor := fmt.Sprintf(`{"mediaType":"application/vnd.oci.image.config.v1+json","digest":%q,"size":%d}`, d, len(config))
	manifest := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[]}`, manifestType, descriptor)
	return p.upload(ctx, http.MethodPut, "manifests/"+tag, manifestType, manifest)
}

func (p *process) upload(ctx context.Context, method, path, mediaType, body string) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()

	req, err := http.NewRequestWithContext(ctx, method, "http://"+p.public+"/v2/"+askedRepo+"/"+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", mediaType)

	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusCreated {
		return fmt.Errorf("%s %s: %s", method, path, resp.Status)
	}
	return nil
}
