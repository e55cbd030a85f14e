package archivecmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// parseSelection validates --repo, --tag and --overwrite-tags, and sets o.selection. An empty --repo is refused, so
// that an unset shell variable cannot turn the command into a full restore.
func (o *restoreOptions) parseSelection() (err error) {
	for _, repo := range o.repos {
		if escaped := oci.EscapeHostIn(repo); strings.Contains(repo, ":") && !strings.Contains(escaped, ":") {
			return cli.NewUsageError(fmt.Errorf("--repo %q: leave the host out, or for the images of an upstream, write %s", repo, escaped))
		}
		if _, err := oci.ParsePattern(repo); err != nil || (!strings.Contains(repo, "*") && oci.CheckName(repo) != nil) {
			return cli.NewUsageError(fmt.Errorf("--repo %q: must be the name of one repository, such as team/app, or a pattern, such as 'team/**'; give tags with --tag", repo))
		}
	}
	switch o.selection, err = archive.NewSelection(o.repos, o.tags); {
	case err != nil:
		return cli.NewUsageError(fmt.Errorf("--tag: %w", err))
	case len(o.repos) == 0 && o.overwriteTags:
		return cli.NewUsageError(errors.New("--overwrite-tags needs --repo"))
	case len(o.repos) == 0 && len(o.tags) > 0:
		return cli.NewUsageError(errors.New("--tag needs --repo"))
	}
	return nil
}

// restoreRepositoryFromStream restores repositories from an archive stream. It first copies the stream to a
// temporary file, because only the archive's last entry tells which blobs belong to them.
func (o *restoreOptions) restoreRepositoryFromStream(c *cobra.Command, name string, r io.Reader) error {
	f, discard, err := copyToTemporaryFile(name, r)
	if err != nil {
		return err
	}
	defer discard()
	return o.restoreRepositoryFromFile(c, name, f)
}

func (o *restoreOptions) restoreRepositoryFromFile(c *cobra.Command, name string, f *os.File) error {
	file, err := archive.OpenFile(f)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	plans, err := o.planRepositories(c, file, file.Summary)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return o.restoreRepositories(c, name, plans)
}

// restoreRepositoriesFromSnapshot also names another snapshot if this one lacks what is asked for, or brings no tag
// back. The newest snapshot is often from after the mistake.
func (o *restoreOptions) restoreRepositoriesFromSnapshot(c *cobra.Command, name string, snapshot *archive.Snapshot) error {
	plans, err := o.planRepositories(c, snapshot, snapshot.Summary)
	if _, isLacking := errors.AsType[*archive.NotInBackupError](err); isLacking {
		if other := snapshot.FindOtherWith(c.Context(), o.selection); other != "" {
			return fmt.Errorf("%s: %w; the newest snapshot that has it is --snapshot %s", name, err, other)
		}
		return fmt.Errorf("%s: %w; no other snapshot has all that you asked for", name, err)
	}
	if err != nil {
		return err
	}
	if idle := slices.DeleteFunc(slices.Clone(plans), createsTag); len(idle) > 0 {
		if other, tags := snapshot.FindOtherWithMoreTags(c.Context(), o.selection, idle); other != "" {
			cli.Warnf(c, "%s lacks %s that the mesh lacks too, such as %s; the newest snapshot with such tags is --snapshot %s",
				name, cli.Pluralize(len(tags), "tag"), cli.QuoteIfUnprintable(strings.Join(tags[:min(len(tags), 3)], ", ")), other)
		}
	}
	warnOfArchived(c, "the selected part of "+name, snapshot.ArchivedOf(plans))
	return o.restoreRepositories(c, name, plans)
}

func createsTag(plan *archive.RepositoryRestore) bool {
	return slices.ContainsFunc(plan.Tags, func(tag archive.TagRestore) bool { return tag.Action == archive.TagCreate })
}

func (o *restoreOptions) planRepositories(c *cobra.Command, source archive.Source, summary archive.Summary) ([]*archive.RepositoryRestore, error) {
	plans, refused, err := archive.PlanRepositories(c.Context(), o.Client(), source, o.selection, o.overwriteTags)
	if err != nil {
		return nil, err
	}
	for _, reason := range refused {
		cli.Warnf(c, "a repository is left out: %v", reason)
	}
	// The plans count the missing blobs of their repositories, so only staleness is left to report.
	warnIfStaleOrIncomplete(c.ErrOrStderr(), archive.Summary{BackupReport: admin.BackupReport{Stale: summary.Stale, CurrentAsOf: summary.CurrentAsOf}})
	return plans, nil
}

func (o *restoreOptions) restoreRepositories(c *cobra.Command, name string, plans []*archive.RepositoryRestore) error {
	if !o.confirm.Yes {
		return cmp.Or(o.printPlans(c, plans, func(out io.Writer, plan *archive.RepositoryRestore) error {
			fmt.Fprintf(out, "%s holds %s. It would be restored into the mesh at %s.\n", name, describeRepository(plan), o.DisplayServer())
			if plan.NotInBackup > 0 {
				fmt.Fprintf(out, "The backup lacks the content of %s; their images are restored only if the mesh still has it.\n", cli.Pluralize(plan.NotInBackup, "blob"))
				printGaps(out, plan.Gaps)
			}
			return printTagActions(out, plan.Tags, false)
		}), cli.ErrNotConfirmed)
	}
	if err := applyWithProgress(c, plans); err != nil {
		return fmt.Errorf("%w; repeat the command to restore the rest", err)
	}
	err := o.printPlans(c, plans, func(out io.Writer, result *archive.RepositoryRestore) error {
		verb := "restored"
		if len(result.Failed) > 0 {
			verb = "restored only a part of"
		}
		fmt.Fprintln(out, verb, describeRepository(result))
		return printTagActions(out, result.Tags, true)
	})
	for _, plan := range plans {
		printMissing(c.ErrOrStderr(), plan.Failed, len(plan.Failed))
		if len(plan.Failed) > 0 {
			err = errors.Join(err, fmt.Errorf("%s is incomplete: images with missing content were skipped, or tags were refused; restore them from another backup, or push them again", plan.Repository))
		}
	}
	return err
}

func applyWithProgress(c *cobra.Command, plans []*archive.RepositoryRestore) error {
	total := 0
	for _, plan := range plans {
		total += plan.Manifests + plan.Blobs
	}

	bar := progress.On(os.Stderr)
	defer bar.End()
	return archive.ApplyPlans(c.Context(), plans, func(done int) {
		if bar.Due() {
			bar.Show(int64(done), int64(total), fmt.Sprintf("%d of %d blobs and manifests", done, total))
		}
	})
}

// repositoryList is the output of --repo with a pattern, or with several names.
type repositoryList struct {
	Repositories []*archive.RepositoryRestore `json:"repositories"`
}

// printPlans prints each plan with printText, or all as JSON. The form of that depends on the flags alone, and not on
// how many repositories match.
func (o *restoreOptions) printPlans(c *cobra.Command, plans []*archive.RepositoryRestore, printText func(io.Writer, *archive.RepositoryRestore) error) error {
	if o.selection.IsOneRepository() {
		return cli.PrintResult(c, o.asJSON, plans[0], printText)
	}
	return cli.PrintResult(c, o.asJSON, repositoryList{plans}, func(out io.Writer, _ repositoryList) (err error) {
		for _, plan := range plans {
			err = cmp.Or(err, printText(out, plan))
		}
		return err
	})
}

func describeRepository(r *archive.RepositoryRestore) string {
	return fmt.Sprintf("%s with %s, %s and %s (%s)", r.Repository,
		cli.Pluralize(len(r.Tags), "tag"), cli.Pluralize(r.Manifests, "manifest"), cli.Pluralize(r.Blobs, "blob"), cli.FormatSize(r.Bytes))
}

// printTagActions lists the tags that differ between the backup and the mesh, and counts the others.
func printTagActions(out io.Writer, tags []archive.TagRestore, isDone bool) error {
	verb := "would be "
	if isDone {
		verb = ""
	}
	outcomes := map[archive.TagAction]string{
		archive.TagCreate:    verb + "created",
		archive.TagMove:      verb + "moved",
		archive.TagKeep:      verb + "kept; --overwrite-tags moves it",
		archive.TagImmutable: verb + "kept; it is immutable",
		archive.TagSkip:      "skipped; its image is incomplete",
		archive.TagRefused:   "refused; the image is restored without this tag",
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	listed := 0
	for _, tag := range tags {
		if tag.Action == archive.TagUnchanged {
			continue
		}
		listed++
		if listed == 1 {
			fmt.Fprintln(w, "TAG\tIN THE BACKUP\tIN THE MESH\tRESULT")
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", cli.QuoteIfUnprintable(tag.Tag), cli.ShortDigest(tag.Digest), cli.ShortDigest(tag.Current), outcomes[tag.Action])
	}
	if listed < len(tags) {
		fmt.Fprintf(w, "unchanged: %s\n", cli.Pluralize(len(tags)-listed, "tag"))
	}
	if len(tags) == 0 {
		fmt.Fprintln(w, "The backup has no tag in this repository, so none is restored.")
	}
	return w.Flush()
}
