package lost

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// maxTagsPerCommand keeps a command short enough for a terminal.
const maxTagsPerCommand = 200

// Report is the whole list of a node's lost changes.
type Report struct {
	Changes []Change
	// IsIncomplete says that there may be more.
	IsIncomplete bool
	// Backup is the path of the backup of the node's old metadata, or "" if there is none.
	Backup string
	// Restore has the commands that bring the images back. They move no tag that exists, and only preview a whole repository.
	Restore []string
}

// NewReport adds the commands that restore from backup, unless that is "".
func NewReport(changes []Change, isIncomplete bool, backup string) Report {
	r := Report{Changes: append([]Change{}, changes...), IsIncomplete: isIncomplete, Backup: backup}
	if backup == "" {
		return r
	}

	// The commands select tags, because a whole repository also brings back what was deleted since the recovery.
	tagsIn := map[string][]string{}
	for i, c := range r.Changes {
		if c.Kind != Image {
			continue
		}
		tagsIn[c.Repository] = append(tagsIn[c.Repository], c.Tag)
		if c.Tag == "" {
			r.Changes[i].Commands = appendCommand(nil, "restore", backup, "--repo", c.Repository, "--dry-run")
		} else {
			r.Changes[i].Commands = appendCommand(nil, "restore", backup, "--repo", c.Repository, "--tag", c.Tag, "--overwrite-tags", "--yes")
		}
	}

	for _, repo := range slices.Sorted(maps.Keys(tagsIn)) {
		r.addRestore(repo, tagsIn[repo])
	}
	if isIncomplete {
		r.Restore = appendCommand(r.Restore, "restore", backup, "--repo", "**", "--dry-run")
	}
	return r
}

// addRestore adds the commands for tags. An empty tag stands for an image without one, which no flag selects.
func (r *Report) addRestore(repo string, tags []string) {
	named := slices.DeleteFunc(slices.Clone(tags), func(tag string) bool { return tag == "" })
	for chunk := range slices.Chunk(named, maxTagsPerCommand) {
		arguments := []string{"restore", r.Backup, "--repo", repo}
		for _, tag := range chunk {
			arguments = append(arguments, "--tag", tag)
		}
		r.Restore = appendCommand(r.Restore, append(arguments, "--yes")...)
	}

	if len(named) < len(tags) {
		r.Restore = appendCommand(r.Restore, "restore", r.Backup, "--repo", repo, "--dry-run")
	}
}

// Format returns the report as text. Each part begins with an empty line.
func (r Report) Format() string {
	headings := map[Kind]string{
		Revocation: "Revocations. Repeat them in the recovered mesh now, unless a later change there replaces them:",
		Setting:    "Other settings:",
		Image:      "Images:",
	}

	var b strings.Builder
	for i, c := range r.Changes {
		if i == 0 || c.Kind != r.Changes[i-1].Kind {
			fmt.Fprintf(&b, "\n%s\n", headings[c.Kind])
		}
		c.format(&b)
	}

	if slices.ContainsFunc(r.Changes, func(c Change) bool { return len(c.ByHand) > 0 }) {
		b.WriteString("\nTo repeat a change of a setting by hand, edit the output of flotilla get --all, and pass it to flotilla apply -f.\n")
	}
	if r.IsIncomplete {
		b.WriteString("\nThe list is incomplete: a part of the log is gone, or was not compared. Further revocations may be lost.\n" +
			"Changes in the second of the last contact may be listed, although the recovered mesh has them.\n")
	}
	if len(r.Restore) > 0 {
		b.WriteString("\nAfter the old nodes have rejoined, restore the images. Add --overwrite-tags to move existing tags.\n" +
			"With --yes in place of --dry-run, images that were deleted since the recovery return too.\n" +
			"Then repeat the block of each restored index, so that it covers the platforms.\n")
	}
	for _, command := range r.Restore {
		fmt.Fprintf(&b, "    %s\n", command)
	}
	return b.String()
}

func (c Change) format(b *strings.Builder) {
	heading := c.Name()
	if c.Repository != "" && c.Account != "" {
		heading += " by " + c.Account
	}
	if c.Tag != "" && c.Digest != "" {
		heading += "  " + c.Digest
	}
	fmt.Fprintf(b, "%s  %s\n", c.Time.Format(time.RFC3339), admin.QuoteIfUnprintable(heading))

	for _, line := range admin.FormatAuditDiff(c.Diff, c.DiffOmitted) {
		fmt.Fprintf(b, "    %s\n", line)
	}
	if c.Kind == Image {
		return
	}
	for _, command := range c.Commands {
		fmt.Fprintf(b, "    %s\n", command)
	}
	if c.IsSuperseded {
		b.WriteString("    a later change among the revocations includes or replaces this one\n")
	}
	if len(c.ByHand) > 0 {
		fmt.Fprintf(b, "    repeat by hand: %s\n", admin.QuoteIfUnprintable(strings.Join(c.ByHand, ", ")))
	} else if len(c.Commands) == 0 && !c.IsSuperseded {
		b.WriteString("    repeat this change by hand\n")
	}
}
