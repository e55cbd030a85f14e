package main

import (
	"fmt"
	"io"
	"text/tabwriter"
	"time"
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
		{"  of a program that only lists the blobs' names", func(r result) string { return fmt.Sprintf("%.3f s", r.listing.Seconds()) }},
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
	check := func(value, limit float64, format string, args ...any) {
		verdict := "ok"
		if !(value <= limit) { // also if a ratio is not a number
			verdict = "FAIL"
			missed++
		}
		fmt.Fprintf(out, "%s %s: %.3g, at most %.3g\n", verdict, fmt.Sprintf(format, args...), value, limit)
	}
	results := builds[len(builds)-1].results
	small, large := results[0], results[len(results)-1]
	checkRatios := func(other result, limit float64, name string) {
		check(large.dryRun.Seconds()/other.dryRun.Seconds(), limit, "gc --dry-run with %d images against %s", large.images, name)
		check(large.pass.Seconds()/other.pass.Seconds(), limit, "the pass with %d images against %s", large.images, name)
		check(large.changedPass.Seconds()/other.changedPass.Seconds(), limit, "the pass after changes with %d images against %s", large.images, name)
	}
	if len(results) > 1 {
		checkRatios(small, float64(large.images)/float64(small.images), fmt.Sprint(small.images))
		fmt.Fprintf(out, "floor: listing the names with %d images against %d: %.3g\n", large.images, small.images, large.listing.Seconds()/small.listing.Seconds())
	}
	if len(builds) > 1 {
		checkRatios(builds[0].results[len(results)-1], 0.5, builds[0].label)
	}
	for _, r := range results {
		check(100*r.averageIdleShare(), 2, "idle with %d images, percent of a core", r.images)
		check(r.firstCopyDelay.Seconds(), 10, "seconds until a new node copies, with %d images", r.images)
		// Any node surveys once per interval, and a filled one confirms its work.
		allowed := int(r.fillTime / passInterval)
		if r.copies >= r.images*blobsPerImage {
			allowed++
		}
		check(float64(r.extraPasses), float64(allowed), "further surveys for %d copies, with %d images", r.copies, r.images)
		check(float64(max(r.memory, r.newNodeMemory))/(1<<20), 150, "MiB of memory with %d images", r.images)
	}
	if missed > 0 {
		return fmt.Errorf("%d targets are missed", missed)
	}
	fmt.Fprintln(out, "scale: all targets are met")
	return nil
}
