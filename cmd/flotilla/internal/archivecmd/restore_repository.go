package archivecmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
)

// checkRepositoryFlags validates --repo and --overwrite-tags. An empty --repo is refused, so that an unset
// shell variable cannot turn the command into a full restore.
func (o *restoreOptions) checkRepositoryFlags(c *cobra.Command) error {
	switch hasRepo := c.Flags().Changed("repo"); {
	case hasRepo && oci.CheckName(o.repo) != nil:
		return cli.NewUsageError(fmt.Errorf("--repo %q: must be the name of one repository, such as team/app", o.repo))
	case !hasRepo && o.overwriteTags:
		return cli.NewUsageError(errors.New("--overwrite-tags needs --repo"))
	}
	return nil
}

// restoreRepositoryFromStream restores one repository from an archive stream. It first copies the stream to a
// temporary file, because only the archive's last entry tells which blobs belong to the repository.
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
	return o.restoreRepository(c, name, file, file.Summary)
}

func (o *restoreOptions) restoreRepository(c *cobra.Command, name string, source archive.Source, summary archive.Summary) error {
	plan, err := archive.PlanRepository(c.Context(), o.Client(), source, o.repo, o.overwriteTags)
	if err != nil {
		return err
	}
	// The plan counts the missing blobs of this repository, so only staleness is left to report.
	warnIfStaleOrIncomplete(c.ErrOrStderr(), archive.Summary{BackupReport: admin.BackupReport{Stale: summary.Stale, CurrentAsOf: summary.CurrentAsOf}})
	if !o.confirm.Yes {
		return cmp.Or(cli.PrintResult(c, o.asJSON, plan, func(out io.Writer, plan *archive.RepositoryRestore) error {
			fmt.Fprintf(out, "%s holds %s. It would be restored into the mesh at %s.\n", name, describeRepository(plan), o.DisplayServer())
			if plan.NotInBackup > 0 {
				fmt.Fprintf(out, "The backup lacks the content of %s; their images are restored only if the mesh still has it.\n", cli.Pluralize(plan.NotInBackup, "blob"))
			}
			return printTagActions(out, plan.Tags, false)
		}), cli.ErrNotConfirmed)
	}
	bar, total := progress.On(os.Stderr), plan.Manifests+plan.Blobs
	err = plan.Apply(c.Context(), func(done int) {
		if bar.Due() {
			bar.Show(int64(done), int64(total), fmt.Sprintf("%d of %d blobs and manifests", done, total))
		}
	})
	bar.End()
	if err != nil {
		return fmt.Errorf("%w; repeat the command to restore the rest", err)
	}
	err = cli.PrintResult(c, o.asJSON, plan, func(out io.Writer, result *archive.RepositoryRestore) error {
		verb := "restored"
		if len(result.Failed) > 0 {
			verb = "restored only a part of"
		}
		fmt.Fprintln(out, verb, describeRepository(result))
		return printTagActions(out, result.Tags, true)
	})
	if printMissing(c.ErrOrStderr(), plan.Failed, len(plan.Failed)); len(plan.Failed) > 0 {
		return fmt.Errorf("%s is incomplete: images with missing content were skipped; restore them from another backup, or push them again", o.repo)
	}
	return err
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
	}
	w, listed := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0), 0
	for _, tag := range tags {
		if tag.Action == archive.TagUnchanged {
			continue
		}
		if listed++; listed == 1 {
			fmt.Fprintln(w, "TAG\tIN THE BACKUP\tIN THE MESH\tRESULT")
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", cli.QuoteIfUnprintable(tag.Tag), cli.ShortDigest(tag.Digest), cli.ShortDigest(tag.Current), outcomes[tag.Action])
	}
	if listed < len(tags) {
		fmt.Fprintf(w, "unchanged: %s\n", cli.Pluralize(len(tags)-listed, "tag"))
	}
	return w.Flush()
}
