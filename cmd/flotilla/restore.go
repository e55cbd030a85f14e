package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
)

// restoreOptions holds the flags of the restore command.
type restoreOptions struct {
	remote
	repo, snapshot                         string
	confirm                                confirmation
	asJSON, allowIncomplete, overwriteTags bool
}

func restoreCommand() *cobra.Command {
	var o restoreOptions
	c := &cobra.Command{
		Use:   "restore FILE | - | DIRECTORY",
		Short: "Restore a backup into a new mesh, or one repository into a mesh that is in use",
		Long: `Restore a backup into a mesh that has no repositories. The mesh keeps its own identity
and members. If the archive does not contain the blobs, push them again: until then,
pulls of them fail. With - the archive is read from standard input. From a directory of
incremental backups, the newest snapshot is restored, or the one named by --snapshot.

Upstream passwords are encrypted with the secret of the mesh that made the backup. If
this mesh has another secret, enter them again with flotilla upstream add. The same
applies to webhooks and to the client secret of single sign-on; see flotilla status.

With --repo only that repository's tags, manifests and blobs are restored, and the mesh
may be in use. Nothing is deleted. A tag that now points to another image stays, unless
you add --overwrite-tags; an immutable tag always stays.`,
		Args: oneArgument("file"),
		RunE: func(c *cobra.Command, args []string) error { return o.run(c, args[0]) },
	}
	o.addFlags(c)
	addJSONFlag(c, &o.asJSON)
	o.confirm.addFlags(c, "restore; without this flag, the command only shows what it would do")
	c.Flags().StringVar(&o.snapshot, "snapshot", "", "snapshot of a directory to restore (default: the newest)")
	c.Flags().BoolVar(&o.allowIncomplete, "allow-incomplete", false, "restore a whole backup although blobs are missing or damaged")
	c.Flags().StringVar(&o.repo, "repo", "", "restore only this repository, into a mesh that may be in use")
	c.Flags().BoolVar(&o.overwriteTags, "overwrite-tags", false, "with --repo: move tags that now point to other images, unless they are immutable")
	return c
}

func (o *restoreOptions) run(c *cobra.Command, name string) (err error) {
	if err := o.checkRepositoryFlags(c); err != nil {
		return err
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
		return usageError{errors.New("--snapshot needs a directory of incremental backups")}
	case name == standardStream:
		return o.restoreStdin(c)
	case o.repo != "":
		return o.restoreRepositoryFromFile(c, name, f)
	}
	summary, err := checkArchive(f, info.Size())
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := o.confirmFullRestore(c, name, summary); err != nil {
		return err
	}
	return o.restoreWhole(c, f, info.Size())
}

// restoreStdin restores an archive from standard input, which can be read only once. With --yes the archive
// is not checked in advance, because the node changes no metadata until it has verified all of it.
func (o *restoreOptions) restoreStdin(c *cobra.Command) error {
	const name = "standard input"
	if term.IsTerminal(int(os.Stdin.Fd())) {
		return usageError{errors.New("standard input is a terminal: redirect it from a file or a pipe")}
	}
	if !o.asJSON {
		c.SetOut(c.ErrOrStderr())
	}
	stdin := newCancelableReader(c.Context(), os.Stdin)
	defer stdin.Close()
	switch {
	case o.repo != "":
		return o.restoreRepositoryFromStream(c, name, stdin)
	case o.confirm.yes:
		return o.restoreWhole(c, stdin, 0)
	}
	summary, err := checkArchive(stdin, 0)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return o.confirmFullRestore(c, name, summary)
}

// newCancelableReader wraps r in a reader that fails when ctx ends, even if r is a pipe that delivers no
// data. The underlying read of r may then stay blocked until the process exits.
func newCancelableReader(ctx context.Context, r io.Reader) io.ReadCloser {
	out, in := io.Pipe()
	stop := context.AfterFunc(ctx, func() { in.CloseWithError(context.Cause(ctx)) })
	go func() {
		defer stop()
		_, err := io.Copy(in, r)
		in.CloseWithError(err)
	}()
	return out
}

func (o *restoreOptions) restoreSnapshot(c *cobra.Command, path string) error {
	snapshot, err := archive.OpenSnapshot(path, o.snapshot)
	if err != nil {
		return err
	}
	name := "snapshot " + snapshot.Name
	if !o.confirm.yes && len(snapshot.Others) > 0 {
		fmt.Fprintf(messageWriter(c, o.asJSON), "Using %s. Others, for --snapshot: %s\n", name, strings.Join(snapshot.Others, ", "))
	}
	if o.repo != "" {
		return o.restoreRepository(c, name, snapshot, snapshot.Summary)
	}
	if !o.confirm.yes && snapshot.Summary.Blobs > 0 {
		fmt.Fprintln(messageWriter(c, o.asJSON), "This preview checks only that the blobs exist. --yes verifies their digests, and refuses a damaged one without --allow-incomplete.")
	}
	if err := o.confirmFullRestore(c, name, snapshot.Summary); err != nil {
		return err
	}
	stream, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		w.CloseWithError(snapshot.WriteArchive(w))
	}()
	defer func() {
		_ = stream.Close()
		<-written
	}()
	return o.restoreWhole(c, stream, snapshot.Summary.Bytes+snapshot.Summary.Metadata)
}

// checkArchive verifies a backup with a progress bar. size is 0 if it is unknown.
func checkArchive(r io.Reader, size int64) (archive.Summary, error) {
	stream := newProgressReader(r, "checked", size)
	defer stream.bar.End()
	return archive.Check(stream, func() {})
}

// confirmFullRestore returns nil if the whole backup may be restored. Without --yes it prints a preview and
// returns an error. An incomplete backup also needs --allow-incomplete.
func (o *restoreOptions) confirmFullRestore(c *cobra.Command, name string, summary archive.Summary) (err error) {
	if !o.confirm.yes {
		err = cmp.Or(printResult(c, o.asJSON, summary, func(out io.Writer, summary archive.Summary) error {
			_, err := fmt.Fprintf(out, "%s holds %s. All of it would be restored into the mesh at %s, which must have no repositories.\n", name, describeContents(summary), o.displayServer())
			return err
		}), errNotConfirmed)
	}
	warnIfStaleOrIncomplete(c.ErrOrStderr(), summary)
	if !summary.IsComplete() && !o.allowIncomplete {
		return fmt.Errorf("%s is incomplete: it lacks %s; restore the rest with --allow-incomplete", name, pluralize(summary.MissingTotal, "blob"))
	}
	return err
}

// restoreWhole sends an archive to the node. size is 0 if it is unknown.
func (o *restoreOptions) restoreWhole(c *cobra.Command, r io.Reader, size int64) error {
	restore := o.client().Restore
	if o.allowIncomplete {
		restore = o.client().RestoreBestEffort
	}
	stream := newProgressReader(r, "sent", size)
	got, err := restore(c.Context(), stream)
	stream.bar.End()
	if err != nil {
		return err
	}
	err = printResult(c, o.asJSON, got, printRestored)
	o.warnUnreadablePasswords(c)
	return err
}

// warnUnreadablePasswords names the upstreams whose passwords were encrypted with another mesh's
// secret. The restore may have replaced the account that this command uses; then the upstreams
// cannot be listed, and the warning is a general one.
func (r *remote) warnUnreadablePasswords(c *cobra.Command) {
	list, err := r.client().Upstreams(c.Context())
	if err != nil {
		fmt.Fprintln(c.ErrOrStderr(), "warning: if the backup is from a mesh with another secret, upstream passwords must be entered again; check flotilla upstream list")
		return
	}
	printWarnings(c, describeUnreadablePasswords(list))
}

func printRestored(out io.Writer, got admin.Restored) error {
	fmt.Fprintf(out, "restored the metadata and %s (%s)\n", pluralize(got.Blobs, "blob"), formatSize(got.Bytes))
	if got.Damaged > 0 {
		fmt.Fprintf(out, "skipped %s whose content was damaged\n", pluralize(got.Damaged, "blob"))
	}
	if got.Sites > 0 {
		fmt.Fprintf(out, "The backup holds %s. Sites that were removed or replaced after it was made are valid again: remove them again. "+
			"Sites move and remove no tags until you have checked their lists and run flotilla edge resume '*'.\n", pluralize(got.Sites, "site"))
	}
	if got.Opened {
		fmt.Fprintln(out, "The backup holds no accounts, so the mesh has none now: anyone may do everything until you add one with flotilla user add.")
	}
	return nil
}
