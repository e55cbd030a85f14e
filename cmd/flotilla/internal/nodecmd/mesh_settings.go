package nodecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// MeshSettingsCommand builds the command "settings".
func MeshSettingsCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "settings",
		Short: "Show or change the settings of the whole mesh",
		Long: `Show the settings that all nodes of the mesh share. To change one:

  flotilla settings set open false
  flotilla settings set copies 3
  flotilla settings set survive zone
  flotilla settings set main-zone berlin
  flotilla settings set keep-untagged 30d
  flotilla settings set keep-deleted 7d
  flotilla settings set keep-releases 5

The settings of one node are flags of flotilla serve.`,
		Args: cli.NoArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			s, err := r.Client().Status(c.Context())
			if err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, s.Cluster, printMeshSettings)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.AddCommand(setMeshSettingCommand())
	return c
}

func printMeshSettings(out io.Writer, s admin.ClusterStatus) error {
	keep := "forever"
	if s.UntaggedAfter > 0 {
		keep = s.UntaggedAfter.Round(time.Second).String() // scripts read this form
	}

	rows := []string{
		fmt.Sprintf("copies         %d of each blob (replication factor)", s.Replicas),
		fmt.Sprintf("keep-untagged  %s; how long images without a tag are kept", keep),
		fmt.Sprintf("allow-sparse   %v; whether a manifest may be pushed before its blobs (fixed when the mesh was created)", s.AllowSparse),
		"survive        " + formatSurvivalGoal(s),
		fmt.Sprintf("main-zone      %s (preferred zone of the Raft leader)", cmp.Or(s.MainZone, "not set")),
	}
	rows = append(rows, fmt.Sprintf("open           %v; whether every client may pull, push and delete without an account", s.Open))
	if s.KeepDeleted > 0 {
		rows = append(rows, fmt.Sprintf("keep-deleted   %s (how long flotilla undelete can restore a deleted image)", settings.FormatDuration(s.KeepDeleted)))
	}
	if s.KeepReleases > 0 {
		rows = append(rows, fmt.Sprintf("keep-releases  %s (earlier releases that are kept for rollbacks)", formatKeepReleases(s)))
	}

	_, err := fmt.Fprintln(out, strings.Join(rows, "\n"))
	return err
}

func formatKeepReleases(s admin.ClusterStatus) string {
	if s.IsKeepReleasesDefault && s.KeepReleases > 1 {
		return fmt.Sprintf("%d for each pin of sites and 1 for each pin of a zone, by default", s.KeepReleases)
	}
	return strconv.Itoa(s.KeepReleases)
}

func setMeshSettingCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var confirm cli.Confirmation
	var wait time.Duration
	c := &cobra.Command{
		Use:   "set (open [true|false] | copies NUMBER | survive node|zone | main-zone ZONE | keep-untagged DURATION | keep-deleted DURATION | keep-releases NUMBER)",
		Short: "Change open access, the number of copies, the survival goal, the main zone, or how long old images are kept",
		Long: `Change a setting of the whole mesh.

open [true|false]
  Whether every client may pull, push and delete while the mesh has no accounts. By
  default, only clients on a node's own machine may, and others get what anonymous.pull
  lists. The setting has no effect while there are accounts.

copies NUMBER
  The replication factor: how many copies the mesh keeps of each blob, from 1 to 15.
  Nodes start to create missing copies immediately, limited by --repair-rate;
  flotilla status shows the progress. If you lower the number, surplus copies become
  cached copies, and are evicted when space is needed.

survive node|zone
  The failure that an acknowledged push must survive. With zone, the voters are spread
  over the zones, and a push is acknowledged only when two zones have stored it. The
  default is zone while three zones may vote, two of them store blobs, and copies is
  at least 2, and otherwise node. Meshes from 0.10.0 or earlier keep their goal.

main-zone ZONE
  The preferred zone of the Raft leader, and of the voters unless they are spread over
  zones. The command returns when they have moved; the mesh stays writable meanwhile.
  After an outage of the zone, they return to it. An empty name ("") clears the setting.

keep-untagged DURATION|forever
  How long images without a tag are kept, such as 30d; at least 24h. A duration deletes
  older ones, so without --yes the command only shows what would change.

keep-deleted DURATION
  How long flotilla undelete can restore a deleted image, and so how long its layers
  take space: from 1d, the default, to 365d. A shorter time needs --yes.

keep-releases NUMBER
  How many earlier releases each pin keeps for rollbacks, from 1 to 100. Retention
  deletes none of them; flotilla space shows their size. A lower number needs --yes.
  It frees space only where a retention rule or keep-untagged deletes old images.`,
		Args: checkMeshSetting,
		RunE: func(c *cobra.Command, args []string) error {
			args = addImpliedValue(args)
			name, value := args[0], args[1]
			if err := setMeshSetting(c, &r, name, value, confirm, asJSON); err != nil {
				return err
			}
			var s admin.Status
			var err error
			if name == "main-zone" && value != "" && wait > 0 {
				if s, err = awaitSwitchover(c.Context(), &r, value, wait, cli.MessageWriter(c, asJSON)); err != nil {
					return err
				}
			} else if s, err = r.Client().Status(c.Context()); err != nil {
				return fmt.Errorf("%s was set, but the status could not be read: %w", name, err)
			}
			warnIfSettingIsLimited(c.ErrOrStderr(), name, s)
			return cli.PrintResult(c, asJSON, s.Cluster, func(out io.Writer, s admin.ClusterStatus) error {
				_, err := fmt.Fprintln(out, describeChangedSetting(name, s))
				return err
			})
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, "apply a duration for keep-untagged, a shorter one for keep-deleted, or a lower keep-releases")
	cli.AddDurationFlag(c.Flags(), &wait, "wait", 2*time.Minute, "with main-zone: how long to wait for the leader and voters to move; 0 returns at once")
	return c
}

// setMeshSetting sends a setting that checkMeshSetting has accepted.
func setMeshSetting(c *cobra.Command, r *cli.Remote, name, value string, confirm cli.Confirmation, asJSON bool) error {
	switch {
	case name == "open":
		return setOpen(c, r, value, confirm, asJSON)
	case name == "keep-untagged":
		_, err := frame.SetUntaggedRetention(c, r, value, confirm, asJSON)
		return err
	case name == "keep-deleted":
		return setKeepDeleted(c, r, value, confirm, asJSON)
	case name == "keep-releases":
		n, _ := strconv.Atoi(value)
		return setKeepReleases(c, r, n, confirm, asJSON)
	case confirm.DryRun:
		if err := checkPlacementSetting(c, r, name, value); err != nil {
			return err
		}
		return confirm.StopWithPreview(c, asJSON, fmt.Sprintf("%s would be set to %q.", name, value))
	}
	return sendPlacementSetting(c.Context(), r.Client(), name, value)
}

// sendPlacementSetting sets copies, survive or main-zone.
func sendPlacementSetting(ctx context.Context, mesh *client.Client, name, value string) error {
	switch name {
	case "copies":
		copies, _ := strconv.Atoi(value)
		return mesh.SetCopies(ctx, copies)
	case "survive":
		return mesh.SetSurvivalGoal(ctx, value)
	}
	return mesh.SetMainZone(ctx, value)
}

// checkPlacementSetting is the dry run of sendPlacementSetting. It lacks the warning about a main zone, which
// depends on where the votes have moved.
func checkPlacementSetting(c *cobra.Command, r *cli.Remote, name, value string) error {
	err := cli.CheckChange(c, func(mesh *client.Client) ([]string, error) {
		return nil, sendPlacementSetting(c.Context(), mesh, name, value)
	})
	if err != nil || name != "copies" {
		return err
	}
	s, err := r.Client().Status(c.Context())
	if err != nil {
		return err
	}
	s.Cluster.Replicas, _ = strconv.Atoi(value)
	warnIfSettingIsLimited(c.ErrOrStderr(), name, s)
	return nil
}

func setOpen(c *cobra.Command, r *cli.Remote, value string, confirm cli.Confirmation, asJSON bool) error {
	document := fmt.Appendf(nil, "settings: {open: %s}", value)
	_, err := r.Client().ApplyDocument(c.Context(), document, client.ApplyOptions{DryRun: confirm.DryRun})
	if err != nil || !confirm.DryRun {
		return err
	}
	return confirm.StopWithPreview(c, asJSON, fmt.Sprintf("open would be set to %s.", value))
}

// setKeepDeleted needs --yes for a shorter time, because that destroys the images that were deleted before it.
func setKeepDeleted(c *cobra.Command, r *cli.Remote, value string, confirm cli.Confirmation, asJSON bool) error {
	keep, err := settings.ParseDuration(value)
	if err != nil {
		return cli.NewUsageError(fmt.Errorf("keep-deleted %q: must be a duration such as 7d", value))
	}
	s, err := r.Client().Status(c.Context())
	if err != nil {
		return err
	}
	isShorter := keep < s.Cluster.KeepDeleted
	isPreview := confirm.DryRun || (isShorter && !confirm.Yes)
	if _, err := r.Client().ApplyDocument(c.Context(), fmt.Appendf(nil, "settings: {keepDeleted: %q}", value), client.ApplyOptions{DryRun: isPreview}); err != nil {
		if _, problem, isOfValue := strings.Cut(err.Error(), "settings.keepDeleted: "); isOfValue { // the user has written no document
			return fmt.Errorf("keep-deleted %q: %s", value, problem)
		}
		return err
	}
	switch {
	case !isPreview:
		return nil
	case isShorter:
		return confirm.StopWithPreview(c, asJSON, fmt.Sprintf("Images that were deleted more than %s ago could no longer be restored. Currently they are kept %s.",
			settings.FormatDuration(keep), frame.FormatRetention(s.Cluster.KeepDeleted)))
	}
	return confirm.StopWithPreview(c, asJSON, fmt.Sprintf("keep-deleted would be set to %q.", value))
}

// setKeepReleases needs --yes for a lower number, because retention may then delete releases.
func setKeepReleases(c *cobra.Command, r *cli.Remote, n int, confirm cli.Confirmation, asJSON bool) error {
	s, err := r.Client().Status(c.Context())
	if err != nil {
		return err
	}
	isLower := n < cmp.Or(s.Cluster.KeepReleases, admin.MaxKeepReleases) // 0 if the node cannot read the setting
	isPreview := confirm.DryRun || (isLower && !confirm.Yes)
	_, err = r.Client().ApplyDocument(c.Context(), fmt.Appendf(nil, "settings: {keepReleases: %d}", n), client.ApplyOptions{DryRun: isPreview})
	if err != nil || !isPreview {
		return err
	}
	preview := fmt.Sprintf("Each pin would keep %s for rollbacks.", cli.Pluralize(n, "earlier release"))
	if isLower {
		preview += " Retention rules and keep-untagged could delete the older ones."
	}
	if s.Cluster.KeepReleases > 0 {
		preview += fmt.Sprintf(" Currently keep-releases is %s.", formatKeepReleases(s.Cluster))
	}
	if kept := frame.FetchUntaggedTotal(c.Context(), r).EarlierReleases; kept.Images > 0 {
		preview += fmt.Sprintf("\nEarlier releases now take %s, in %s.", cli.FormatSize(kept.Bytes), cli.Pluralize(kept.Images, "image"))
	}
	return confirm.StopWithPreview(c, asJSON, preview)
}

// warnIfSettingIsLimited prints a warning if the mesh's current members keep the named setting from taking
// full effect.
func warnIfSettingIsLimited(out io.Writer, name string, s admin.Status) {
	main := s.Cluster.MainZone
	needed := slices.DeleteFunc(slices.Clone(s.Votes.NeededZones), func(zone string) bool { return zone == main })
	switch n := countOwningMembers(s); {
	case name == "copies" && n < s.Cluster.Replicas:
		fmt.Fprintf(out, "warning: only %s can store blobs, with one copy each; the other copies are made when nodes join\n", cli.Pluralize(n, "node"))
	case name == "main-zone" && main != "" && !s.VotesMoving && len(needed) > 0:
		fmt.Fprintf(out, "warning: the mesh still becomes read-only if zone %s fails, because the other zones lack a quorum or cannot store the required copies; see flotilla status\n", strings.Join(needed, " or "))
	}
}

// ListMeshSettings returns the names that "settings set" accepts.
func ListMeshSettings() []string {
	return []string{"open", "copies", "survive", "main-zone", "keep-untagged", "keep-deleted", "keep-releases"}
}

// addImpliedValue completes "open", which is a switch, to "open true".
func addImpliedValue(args []string) []string {
	if slices.Equal(args, []string{"open"}) {
		return []string{"open", "true"}
	}
	return args
}

// checkMeshSetting validates the arguments of flotilla settings set.
func checkMeshSetting(_ *cobra.Command, args []string) error {
	args = addImpliedValue(args)
	switch {
	case len(args) != 2 || !slices.Contains(ListMeshSettings(), args[0]):
		return cli.NewUsageError(errors.New("use flotilla settings set copies NUMBER, set survive node|zone, set main-zone ZONE, " +
			"set open true|false, set keep-untagged DURATION|forever, set keep-deleted DURATION, or set keep-releases NUMBER"))
	case args[0] == "open" && args[1] != "true" && args[1] != "false":
		return cli.NewUsageError(fmt.Errorf("open %q: must be true or false", args[1]))
	case args[0] == "copies":
		if n, err := strconv.Atoi(args[1]); err != nil || n < 1 {
			return cli.NewUsageError(fmt.Errorf("copies %q: must be a number from 1 to 15", args[1]))
		}
	case args[0] == "keep-releases":
		if n, err := strconv.Atoi(args[1]); err != nil || n < 1 || n > admin.MaxKeepReleases {
			return cli.NewUsageError(fmt.Errorf("keep-releases %q: must be a number from 1 to %d", args[1], admin.MaxKeepReleases))
		}
	case args[0] == "survive" && args[1] != admin.SurviveNode && args[1] != admin.SurviveZone:
		return cli.NewUsageError(fmt.Errorf("survive %q: must be node or zone", args[1]))
	}
	return nil
}

func describeChangedSetting(name string, s admin.ClusterStatus) string {
	switch {
	case name == "open" && s.Open:
		return "the mesh is open: every client may pull, push and delete, until you add an account"
	case name == "open":
		return "the mesh is not open to other machines; the setting open applies only while there are no accounts"
	case name == "copies":
		return fmt.Sprintf("copies is now %d; flotilla status shows the progress", s.Replicas)
	case name == "survive":
		return fmt.Sprintf("survive is now %s; flotilla status shows the progress", s.Survive)
	case name == "keep-untagged":
		return "manifests without a tag are now kept " + frame.FormatRetention(s.UntaggedAfter)
	case name == "keep-deleted":
		return "deleted images can now be restored " + frame.FormatRetention(s.KeepDeleted)
	case name == "keep-releases" && s.KeepReleases == 0: // the node cannot read the setting
		return "keep-releases is set; flotilla get --all shows it"
	case name == "keep-releases":
		return fmt.Sprintf("each pin now keeps %s; flotilla space --untagged shows when the older ones will be deleted", cli.Pluralize(s.KeepReleases, "earlier release"))
	case s.MainZone == "":
		return "main-zone is not set; the mesh chooses the zones of the leader and voters"
	}
	return fmt.Sprintf("main-zone is now %s", s.MainZone)
}

// countOwningMembers returns the number of members that can own blobs.
func countOwningMembers(s admin.Status) (n int) {
	for _, m := range s.Members {
		if m.Weight > 0 && m.Standing == "in" {
			n++
		}
	}
	return n
}
