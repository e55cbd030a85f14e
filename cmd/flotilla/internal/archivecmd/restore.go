package archivecmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// restoreOptions holds the flags of the restore command.
type restoreOptions struct {
	cli.Remote
	storeOptions
	takeOverOptions
	repos, tags                            []string
	selection                              archive.Selection // of repos and tags
	snapshot                               string
	confirm                                cli.Confirmation
	asJSON, allowIncomplete, overwriteTags bool
}

// RestoreCommand returns the command restore.
func RestoreCommand() *cobra.Command {
	var o restoreOptions
	c := &cobra.Command{
		Use:   "restore FILE | - | DIRECTORY",
		Short: "Restore a backup into a new mesh, or some repositories into a mesh that is in use",
		Long: `Restore a backup into a mesh that has no repositories of its own. The backup replaces any
mirrored images whose upstream is online. The mesh keeps its own identity and members.

If the archive lacks the blobs, push the images again: until then, pulls of them fail.
With - the archive is read from standard input. From a directory of incremental backups,
the newest snapshot is restored, or the one named by --snapshot.

Upstream passwords, the secrets of webhooks and single sign-on, and the key that signs
bundles are encrypted with the secret of the mesh that made the backup. To keep them, add
that secret as the second line of this node's secret file, and restart the node, before
or after the restore. Otherwise enter them again; flotilla status names them.

With --repo only the tags, manifests and blobs of the matching repositories are restored,
and the mesh may be in use. --tag narrows that to some images, with their signatures.
Nothing is deleted. A tag that now points to another image stays, unless you add
--overwrite-tags; an immutable tag always stays.

With --take-over the blobs stay in their bucket, and the mesh serves them at once. The
directory becomes its bucket, as with flotilla bucket save, and is no longer a backup.` + bucketHelp,
		Args: cli.OneArgument("file"),
		RunE: func(c *cobra.Command, args []string) error { return o.run(c, args[0]) },
	}
	o.AddFlags(c)
	o.addStoreFlags(c)
	o.addTakeOverFlags(c)
	cli.AddJSONFlag(c, &o.asJSON)
	o.confirm.AddFlags(c, "restore; without this flag, the command only shows what it would do")
	c.Flags().StringVar(&o.snapshot, "snapshot", "", "snapshot of a directory to restore (default: the newest)")
	c.Flags().BoolVar(&o.allowIncomplete, "allow-incomplete", false, "restore a whole backup although blobs are missing or damaged")
	c.Flags().StringArrayVar(&o.repos, "repo", nil, "restore only the repositories that match this pattern, into a mesh that may be in use; repeatable")
	cli.MarkRepositoryFlag(c, "repo")
	c.Flags().StringArrayVar(&o.tags, "tag", nil, "with --repo: restore only the tags that match this pattern; repeatable (default: all, and the untagged images)")
	c.Flags().BoolVar(&o.overwriteTags, "overwrite-tags", false, "with --repo: move tags that now point to other images, unless they are immutable")
	return c
}

func (o *restoreOptions) run(c *cobra.Command, name string) (err error) {
	if err := o.parseSelection(); err != nil {
		return err
	}
	if err := checkLocation(name); err != nil {
		return err
	}
	if err := o.checkTakeOverFlags(c, name); err != nil {
		return err
	}
	if archive.IsBucketURL(name) {
		return o.restoreSnapshot(c, name)
	}
	f := os.Stdin
	if name != standardStream {
		if f, err = os.Open(name); err != nil {
			return err
		}
		defer f.Close()
	}
	info, err := f.Stat()
	switch {
	case err != nil:
		return err
	case info.IsDir():
		return o.restoreSnapshot(c, name)
	case o.snapshot != "":
		return cli.NewUsageError(errors.New("--snapshot needs a directory of incremental backups"))
	case name == standardStream:
		return o.restoreStdin(c)
	case len(o.repos) > 0:
		return o.restoreRepositoryFromFile(c, name, f)
	}
	summary, err := o.checkArchive(f, info.Size())
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := o.confirmFullRestore(c, name, preview{Summary: summary}); err != nil {
		return err
	}
	return o.restoreWhole(c, f, info.Size())
}

// restoreStdin restores an archive from standard input, which can be read only once. With --yes the archive
// is not checked in advance, because the node changes no metadata until it has verified all of it.
func (o *restoreOptions) restoreStdin(c *cobra.Command) error {
	const name = "standard input"
	if term.IsTerminal(int(os.Stdin.Fd())) {
		return cli.NewUsageError(errors.New("standard input is a terminal: redirect it from a file or a pipe"))
	}
	if !o.asJSON {
		c.SetOut(c.ErrOrStderr())
	}
	stdin := cli.NewCancelableReader(c.Context(), os.Stdin)
	defer stdin.Close()
	switch {
	case len(o.repos) > 0:
		return o.restoreRepositoryFromStream(c, name, stdin)
	case o.confirm.Yes:
		return o.restoreWhole(c, stdin, 0)
	}
	summary, err := o.checkArchive(stdin, 0)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return o.confirmFullRestore(c, name, preview{Summary: summary})
}

func (o *restoreOptions) restoreSnapshot(c *cobra.Command, location string) error {
	store, err := o.openStore(c, location)
	if err != nil {
		return err
	}
	snapshot, err := archive.OpenSnapshot(c.Context(), store, o.snapshot)
	if err != nil {
		return err
	}
	if err := o.checkForClones(c, snapshot); err != nil {
		return err
	}

	name := "snapshot " + snapshot.Name
	if count := snapshot.CountUnreadable(); count > 0 {
		cli.Warnf(c, "%s has %s that could not be read when it was made", name, cli.Pluralize(count, "blob"))
	}
	if !o.confirm.Yes && len(snapshot.Others) > 0 {
		fmt.Fprintf(cli.MessageWriter(c, o.asJSON), "Using %s. Others, for --snapshot: %s\n", name, strings.Join(snapshot.Others, ", "))
		warnOfArchived(c, "the rest of the directory", snapshot.ArchivedOfOthers())
	}
	if len(o.repos) > 0 {
		return o.restoreRepositoriesFromSnapshot(c, name, snapshot)
	}
	if err := snapshot.FindGaps(c.Context()); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if !snapshot.Summary.IsComplete() || snapshot.Summary.ImagesTotal > 0 {
		if whole := snapshot.FindOtherWhole(c.Context()); whole != "" {
			cli.Warnf(c, "%s cannot restore every image; the newest that can is --snapshot %s", name, whole)
		}
	}
	if !o.confirm.Yes && !o.takesOver && snapshot.Summary.Blobs > 0 {
		fmt.Fprintln(cli.MessageWriter(c, o.asJSON), "This preview checks only that the blobs exist, and their sizes. --yes verifies their digests, and refuses a damaged one without --allow-incomplete.")
	}
	archived := snapshot.Archived()
	warnOfArchived(c, name, archived) // no refusal, because a thawed object keeps its class
	backup := preview{Summary: snapshot.Summary, Snapshot: snapshot.Name, Archived: archived}
	if o.takesOver {
		return o.takeOver(c, store, snapshot, backup)
	}
	if err := o.confirmFullRestore(c, name, backup); err != nil {
		return err
	}
	return archive.SendSteadily(c.Context(), snapshot.WriteArchive, func(stream io.Reader) error {
		return o.restoreWhole(c, stream, snapshot.Summary.Bytes+snapshot.Summary.Metadata)
	})
}

// checkArchive verifies a backup with a progress bar. size is 0 if it is unknown.
func (o *restoreOptions) checkArchive(r io.Reader, size int64) (archive.Summary, error) {
	stream := newProgressReader(r, "checked", size)
	defer stream.bar.End()
	summary, err := archive.Inspect(stream)
	if errors.Is(err, archive.ErrUnreadableMetadata) && o.confirm.Yes { // the node decides, because it may be of a later version
		return summary, nil
	}
	return summary, err
}

// preview is the output of a whole restore without --yes.
type preview struct {
	archive.Summary
	Snapshot string           `json:"snapshot,omitempty"` // for a directory
	Archived archive.Archived `json:"archived,omitzero"`
	Refusal  string           `json:"refusal,omitempty"` // why the mesh would not take the backup now
}

// confirmFullRestore returns nil if the whole backup may be restored. Without --yes it prints a preview and
// returns an error. An incomplete backup also needs --allow-incomplete.
func (o *restoreOptions) confirmFullRestore(c *cobra.Command, name string, backup preview) (err error) {
	summary := backup.Summary
	if !o.confirm.Yes {
		backup.Refusal = cli.WarnIfRefused(c, func(mesh *client.Client) error {
			_, err := mesh.Restore(c.Context(), http.NoBody)
			return err
		})
		notConfirmed := cli.ErrNotConfirmed
		if backup.Refusal != "" {
			notConfirmed = fmt.Errorf("%w, once you have removed the cause of the refusal", notConfirmed)
		}
		err = cmp.Or(cli.PrintResult(c, o.asJSON, backup, func(out io.Writer, _ preview) error {
			fmt.Fprintf(out, "%s holds %s. All of it would be restored into the mesh at %s, which must have no repositories. Any mirrored images there would be replaced.\n", name, describeContents(summary), o.DisplayServer())
			if backup.Archived.Total > 0 {
				fmt.Fprintf(out, "That works only once you have thawed %s.\n", cli.Pluralize(backup.Archived.Total, "archived object"))
			}
			_, err := fmt.Fprintln(out, oldSecretAdvice)
			return err
		}), notConfirmed)
	}
	warnIfStaleOrIncomplete(c.ErrOrStderr(), summary)
	if !summary.IsComplete() && !o.allowIncomplete {
		return fmt.Errorf("%s is incomplete: it lacks %s; restore the rest with --allow-incomplete", name, cli.Pluralize(summary.MissingTotal, "blob"))
	}
	return err
}

// restoreWhole sends an archive to the node. size is 0 if it is unknown.
func (o *restoreOptions) restoreWhole(c *cobra.Command, r io.Reader, size int64) error {
	restore := o.Client().Restore
	if o.allowIncomplete {
		restore = o.Client().RestoreBestEffort
	}
	stream := newProgressReader(r, "sent", size)
	got, err := restore(c.Context(), stream)
	stream.bar.End()
	if err != nil {
		return err
	}
	err = cli.PrintResult(c, o.asJSON, got, func(out io.Writer, got admin.Restored) error { return o.printRestored(c, out, got) })
	cli.PrintWarnings(c, strings.FieldsFunc(got.Warning, func(r rune) bool { return r == '\n' }))
	o.warnUnreadablePasswords(c)
	return err
}

// oldSecretAdvice says how to keep what the mesh of a backup has encrypted.
const oldSecretAdvice = "Stored passwords and the key that signs bundles need the old mesh's secret. If this mesh has another, " +
	"add the old one as the second line of one node's secret file, and restart that node."

// warnUnreadablePasswords names the upstreams whose passwords were encrypted with another mesh's
// secret. The restore may have replaced the account that this command uses; then the upstreams
// cannot be listed, and the warning is a general one.
func (o *restoreOptions) warnUnreadablePasswords(c *cobra.Command) {
	list, err := o.Client().Upstreams(c.Context())
	if err != nil {
		fmt.Fprintln(c.ErrOrStderr(), "warning: if the backup is from a mesh with another secret, upstream passwords must be entered again; check flotilla upstream list")
		fmt.Fprintln(c.ErrOrStderr(), oldSecretAdvice)
		return
	}
	if warnings := cli.DescribeUnreadablePasswords(list); len(warnings) > 0 {
		cli.PrintWarnings(c, warnings)
		fmt.Fprintln(c.ErrOrStderr(), oldSecretAdvice)
	}
}

func (o *restoreOptions) printRestored(c *cobra.Command, out io.Writer, got admin.Restored) error {
	if o.takesOver {
		fmt.Fprintln(out, "restored the metadata; the blobs stay in the bucket")
	} else {
		fmt.Fprintf(out, "restored the metadata and %s (%s)\n", cli.Pluralize(got.Blobs, "blob"), cli.FormatSize(got.Bytes))
	}
	if got.Damaged > 0 {
		fmt.Fprintf(out, "skipped %s whose content was damaged\n", cli.Pluralize(got.Damaged, "blob"))
	}
	if got.Sites > 0 {
		fmt.Fprintf(out, "The backup holds %s. Sites that were removed or replaced after it was made are valid again: remove them again. "+
			"Sites move and remove no tags until you have checked their desired tags and run %s.\n", cli.Pluralize(got.Sites, "site"), cli.FormatCommand(c, "edge resume '*'"))
	}
	if got.Opened {
		fmt.Fprintln(out, "The backup holds no accounts, so the mesh has none now; add one with flotilla user add NAME --admin.")
	} else {
		fmt.Fprintln(out, "Accounts, passwords and blocks are those of the backup. Repeat what was blocked, removed or replaced after it was made.")
		fmt.Fprintln(out, "Sessions and tokens were revoked: the mesh makes new keys for them, and clients log in again.")
	}
	return nil
}
