package main

import (
	"fmt"
	"io"
	"text/tabwriter"
	"time"
)

const (
	// goalTolerance is the share by which a figure of time, CPU or size may exceed its goal, as in
	// judge_goal of lib.sh.
	goalTolerance = 0.15
	// maxGrowthPerImage bounds how much more an image may cost in the large mesh. Even a plain scan
	// grows faster than the number of images, because caches hold less of it.
	maxGrowthPerImage = 1.5
)

// printTable prints a column for each build and number of images.
func printTable(out io.Writer, builds []*build) {
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	defer w.Flush()
	printRow := func(name string, cell func(*build, result) string) {
		fmt.Fprint(w, name)
		for _, b := range builds {
			for _, r := range b.results {
				fmt.Fprint(w, "\t", cell(b, r))
			}
		}
		fmt.Fprintln(w)
	}
	seconds := func(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }
	printRow("build", func(b *build, _ result) string { return b.label })
	for _, row := range []struct {
		name string
		cell func(result) string
	}{
		{"images", func(r result) string { return fmt.Sprint(r.images) }},
		{"CPU of a start, until all blobs are counted", func(r result) string { return seconds(r.start) }},
		{"CPU of gc --dry-run", func(r result) string { return seconds(r.dryRun) }},
		{"CPU of the periodic pass", func(r result) string { return seconds(r.pass) }},
		{"  after changes in all directories", func(r result) string { return seconds(r.changedPass) }},
		{"idle between passes, share of a core", func(r result) string { return fmt.Sprintf("%.2f %%", 100*r.idleShare) }},
		{"  averaged over passes", func(r result) string { return fmt.Sprintf("%.2f %%", 100*r.averageIdleShare()) }},
		{"new node: first copy after", func(r result) string { return seconds(r.firstCopyDelay) }},
		{"  copies made", func(r result) string { return fmt.Sprint(r.copies) }},
		{"  further surveys meanwhile", func(r result) string { return fmt.Sprint(r.extraPasses) }},
		{"  its CPU, with the survey", func(r result) string { return seconds(r.fillCPU) }},
		{"peak memory of the first node", func(r result) string { return fmt.Sprintf("%d MiB", r.memory>>20) }},
		{"  of the new node", func(r result) string { return fmt.Sprintf("%d MiB", r.newNodeMemory>>20) }},
	} {
		printRow(row.name, func(_ *build, r result) string { return row.cell(r) })
	}
}

// checkTargets prints a line for each target of the last build, and fails if one is missed.
func checkTargets(out io.Writer, builds []*build) error {
	missed := 0
	check := func(value, limit, tolerance float64, format string, args ...any) {
		verdict := "MISSED"
		switch {
		case value <= limit:
			verdict = "met"
		case value <= limit*(1+tolerance):
			verdict = "near"
		default: // also if a ratio is not a number
			missed++
		}
		fmt.Fprintf(out, "%s %s: %.3g, at most %.3g\n", verdict, fmt.Sprintf(format, args...), value, limit)
	}
	results := builds[len(builds)-1].results
	small, large := results[0], results[len(results)-1]
	checkRatios := func(other result, limit, tolerance float64, name string) {
		check(large.dryRun.Seconds()/other.dryRun.Seconds(), limit, tolerance, "gc --dry-run with %d images against %s", large.images, name)
		check(large.pass.Seconds()/other.pass.Seconds(), limit, tolerance, "the pass with %d images against %s", large.images, name)
		check(large.changedPass.Seconds()/other.changedPass.Seconds(), limit, tolerance, "the pass after changes with %d images against %s", large.images, name)
	}
	if len(results) > 1 {
		checkRatios(small, maxGrowthPerImage*float64(large.images)/float64(small.images), 0, fmt.Sprint(small.images))
	}
	if len(builds) > 1 {
		checkRatios(builds[0].results[len(results)-1], 0.5, goalTolerance, builds[0].label)
	}
	for _, r := range results {
		check(100*r.averageIdleShare(), 2, goalTolerance, "idle with %d images, percent of a core", r.images)
		check(r.firstCopyDelay.Seconds(), 10, goalTolerance, "seconds until a new node copies, with %d images", r.images)
		// Any node surveys once per interval, and a filled one confirms its work.
		allowed := int(r.fillTime / passInterval)
		if r.copies >= r.images*blobsPerImage {
			allowed++
		}
		check(float64(r.extraPasses), float64(allowed), 0, "further surveys for %d copies, with %d images", r.copies, r.images)
		check(float64(max(r.memory, r.newNodeMemory))/(1<<20), 150, goalTolerance, "MiB of memory with %d images", r.images)
	}
	if missed > 0 {
		return fmt.Errorf("%d targets are missed", missed)
	}
	fmt.Fprintln(out, "scale: no target is missed")
	return nil
}
