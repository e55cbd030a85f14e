package scanresult

import (
	"cmp"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
)

// Merge combines results without changing them. Each image gets its latest attempt, its latest successful scan
// and all its repositories, so a failure keeps the earlier findings with their date. Neither the order of the
// results nor a repeat matters. Their indexes must be in range.
//
// The merged result is canonical: texts are cleaned and shortened, and the table is sorted by ID and has no
// duplicate or unused finding.
func Merge(results ...*Result) *Result {
	table, positions := mergeTables(results)
	merged := &Result{Findings: table, Images: map[digest.Digest]Image{}}
	for n, result := range results {
		if result.UpdatedAt.After(merged.UpdatedAt) {
			merged.UpdatedAt = result.UpdatedAt.UTC()
		}
		for d, image := range result.Images {
			image = normalizeImage(image)
			image.Findings = mapIndexes(image.Findings, positions[n])
			if other, ok := merged.Images[d]; ok {
				image = mergeImages(image, other)
			}
			merged.Images[d] = image
		}
	}
	merged.dropUnusedFindings()
	return merged
}

// mergeTables returns the sorted union of the results' findings, and where each result's findings are in it.
func mergeTables(results []*Result) (table []Finding, positions [][]uint32) {
	type row struct {
		finding  Finding
		position *uint32
	}
	var rows []*row
	positions = make([][]uint32, len(results))
	for n, result := range results {
		positions[n] = make([]uint32, len(result.Findings))
		for index, f := range result.Findings {
			rows = append(rows, &row{normalizeFinding(f), &positions[n][index]})
		}
	}
	slices.SortFunc(rows, func(a, b *row) int { return compareFindings(&a.finding, &b.finding) })
	for n, r := range rows {
		if n == 0 || compareFindings(&r.finding, &rows[n-1].finding) != 0 {
			table = append(table, r.finding)
		}
		*r.position = uint32(len(table) - 1)
	}
	return table, positions
}

func compareFindings(a, b *Finding) int {
	if a.ID != b.ID {
		return strings.Compare(a.ID, b.ID)
	}
	return cmp.Or(strings.Compare(a.Package, b.Package), strings.Compare(a.Installed, b.Installed), strings.Compare(a.Fixed, b.Fixed),
		strings.Compare(a.Severity, b.Severity), strings.Compare(a.Title, b.Title), slices.Compare(a.Aliases, b.Aliases),
		strings.Compare(a.Source, b.Source), strings.Compare(a.SourceVersion, b.SourceVersion))
}

// mergeImages breaks ties between equal times by content, so that the order of a and b does not matter.
func mergeImages(a, b Image) Image {
	order := cmp.Or(a.ScannedAt.Compare(b.ScannedAt), a.DatabaseAt.Compare(b.DatabaseAt), strings.Compare(a.Scanner, b.Scanner),
		cmp.Compare(a.Revision, b.Revision), strings.Compare(a.OS, b.OS), strings.Compare(a.Gap, b.Gap), slices.Compare(a.Findings, b.Findings))
	merged := a
	if order < 0 || (order == 0 && b.IsEmpty) {
		merged = b
	}
	attempt := a
	if cmp.Or(a.AttemptedAt.Compare(b.AttemptedAt), strings.Compare(a.Error, b.Error)) < 0 {
		attempt = b
	}
	merged.AttemptedAt = attempt.AttemptedAt
	merged.Error = attempt.Error
	merged.Platform = max(a.Platform, b.Platform)
	merged.Indexes = sortNames(slices.Concat(a.Indexes, b.Indexes), maxRepositories)
	merged.Repositories = sortNames(slices.Concat(a.Repositories, b.Repositories), maxRepositories)
	return merged
}

func (r *Result) dropUnusedFindings() {
	isUsed := make([]bool, len(r.Findings))
	for _, image := range r.Images {
		for _, index := range image.Findings {
			isUsed[index] = true
		}
	}
	kept := make([]Finding, 0, len(r.Findings))
	positions := make([]uint32, len(r.Findings))
	for index, f := range r.Findings {
		if isUsed[index] {
			positions[index] = uint32(len(kept))
			kept = append(kept, f)
		}
	}
	r.Findings = kept
	for _, image := range r.Images {
		for n, index := range image.Findings {
			image.Findings[n] = positions[index]
		}
	}
}

func mapIndexes(indexes, positions []uint32) []uint32 {
	if len(indexes) == 0 {
		return nil
	}
	mapped := make([]uint32, len(indexes))
	for n, index := range indexes {
		mapped[n] = positions[index]
	}
	slices.Sort(mapped)
	return slices.Compact(mapped)
}

func normalizeFinding(f Finding) Finding {
	for _, text := range []*string{&f.ID, &f.Package, &f.Installed, &f.Fixed, &f.Source, &f.SourceVersion} {
		*text = cleanText(*text, maxTextSize)
	}
	f.Title = cleanText(f.Title, maxTitleSize)
	f.Severity = strings.ToLower(f.Severity)
	if !isSeverity(f.Severity) {
		f.Severity = "unknown"
	}
	aliases := slices.DeleteFunc(slices.Clone(f.Aliases), func(alias string) bool { return alias == f.ID || isInvalidAlias(alias) })
	f.Aliases = sortNames(aliases, MaxAliases)
	return f
}

func normalizeImage(i Image) Image {
	for _, text := range []*string{&i.Platform, &i.Scanner, &i.OS, &i.Gap} {
		*text = cleanText(*text, maxTextSize)
	}
	i.Error = cleanText(i.Error, maxErrorSize)
	i.Indexes = sortNames(i.Indexes, maxRepositories)
	i.Repositories = sortNames(i.Repositories, maxRepositories)
	i.AttemptedAt = i.AttemptedAt.UTC()
	i.ScannedAt = i.ScannedAt.UTC()
	i.DatabaseAt = i.DatabaseAt.UTC()
	return i
}

// sortNames returns a sorted copy of names without duplicates, cut to limit entries.
func sortNames[S ~string](names []S, limit int) []S {
	sorted := slices.Compact(slices.Sorted(slices.Values(names)))
	return sorted[:min(len(sorted), limit)]
}
