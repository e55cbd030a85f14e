package nodecmd

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// StatusCommand builds the command "status".
func StatusCommand() *cobra.Command {
	var r cli.Remote
	var asJSON, nodeOnly bool
	var failOn string
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the members, zones, leader and health of the mesh",
		Long: `Show the members, zones, leader and health of the mesh, as one node sees them.
The command fails (exit code 1) unless the health is ok, which means:
  - this node serves pulls, knows a leader and has free disk space;
  - enough members are up to acknowledge a push;
  - every blob has a copy on a member that is up, and no tagged image lacks a deleted part;
  - on no member do most pulls or pushes fail;
  - the members that are up reach each other, and the bucket if the mesh has one;
  - no warning is critical, such as recovery-loss or blocked-running.
"ok, but degraded" means that members are down, or that blobs lack copies. The exit
code is then 0, and the JSON has "health": "ok" and "degraded": true.

SHARE is a node's part of the total --weight, by which the mesh divides the blobs.
FEATURE LEVEL is the newest metadata format that a node supports; a new feature needs it
on all nodes. PEER ADDRESS is for other nodes, not for clients.

In a mesh with several zones, a table shows for each zone whether the mesh stays writable
if the zone fails, how many blobs exist only in that zone, and how many Raft log entries
the zone is behind.`,
		RunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("fail-on") && rateSeverity(failOn) == 0 {
				return cli.NewUsageError(fmt.Errorf("--fail-on must be critical, warning or info, not %q", failOn))
			}
			s, err := r.Client().Status(c.Context())
			if err != nil {
				return err
			}

			// A node of 0.10.0 leaves its warnings out of the verdict.
			s.JudgeWarnings()

			if !asJSON && !cli.IsOutputDiscarded(c) {
				cli.PrintTarget(c)
			}
			if err := cli.PrintResult(c, asJSON, s, printStatus); err != nil {
				return err
			}
			if !asJSON && runsBlockedImage(s) {
				printSitesRunningBlocked(c, &r)
			}
			switch {
			case s.Health == "ok" || (s.IsMeshProblem && nodeOnly):
			case s.IsMeshProblem:
				return fmt.Errorf("the mesh is not healthy: %s", s.Health)
			default:
				return fmt.Errorf("%s is not healthy: %s", s.Node.Name, s.Health)
			}
			return checkWarnings(s, failOn, nodeOnly)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&nodeOnly, "node-only", false, "do not fail for problems of the whole mesh, such as lost blobs; for the health check of a container")
	c.Flags().StringVar(&failOn, "fail-on", "", "also fail for warnings of this `severity` or a higher one: critical, warning or info; with --node-only, only for warnings of this node")
	return c
}

// printSitesRunningBlocked names the sites that the status only counts, because every account may read it. For a client that
// may not list the blocks it prints nothing.
func printSitesRunningBlocked(c *cobra.Command, r *cli.Remote) {
	list, err := r.Client().Blocks(c.Context())
	if err != nil || len(list.Running) == 0 {
		return
	}
	var names []string
	for _, site := range list.Running {
		names = append(names, site.Name)
	}
	fmt.Fprintf(c.OutOrStdout(), "\nA blocked image still runs at %s.\n", cli.FormatShortList(names))
}

// rateSeverity orders severities from 1 for the mildest. It returns 0 for an unknown one.
func rateSeverity(severity string) int {
	return 1 + slices.Index([]string{admin.SeverityInfo, admin.SeverityWarning, admin.SeverityCritical}, severity)
}

// listWarningCodes returns the distinct codes of the warnings that have at least the given severity.
func listWarningCodes(warnings []admin.Warning, severity string) (codes []string) {
	for _, w := range warnings {
		if rateSeverity(w.Severity) >= rateSeverity(severity) && !slices.Contains(codes, w.Code) {
			codes = append(codes, w.Code)
		}
	}
	return codes
}

// checkWarnings returns an error if s has a warning of at least the severity failOn, which may be "" for none.
func checkWarnings(s admin.Status, failOn string, nodeOnly bool) error {
	if failOn == "" {
		return nil
	}
	warnings := slices.DeleteFunc(slices.Clone(s.Warnings), func(w admin.Warning) bool { return nodeOnly && w.Node != s.Node.Name })
	if codes := listWarningCodes(warnings, failOn); len(codes) > 0 {
		return fmt.Errorf("warnings of the severity %s or higher: %s", failOn, strings.Join(codes, ", "))
	}
	return nil
}

func runsBlockedImage(s admin.Status) bool {
	return slices.ContainsFunc(s.Warnings, func(w admin.Warning) bool { return w.Code == "blocked-running" })
}

// printWarnings prints the lines under "health". An outage comes first, with its effects indented below its cause.
func printWarnings(out io.Writer, s admin.Status) {
	outage, isOutage := s.FindOutage()
	if isOutage {
		printOutage(out, outage, s.Health)
	}

	for _, note := range s.Notes {
		isCovered := slices.ContainsFunc(s.Warnings, func(w admin.Warning) bool {
			return outage.Covers(w) && (note == w.Message || note == w.Node+": "+w.Message)
		})
		if !isCovered && !strings.HasSuffix(s.Health, note) {
			fmt.Fprintf(out, "         %s\n", note)
		}
	}
}

// printOutage omits what the line "health" has said already.
func printOutage(out io.Writer, outage admin.Outage, health string) {
	nextStep := "next step: " + outage.DescribeNextStep()
	if outage.IsQuorumLost && strings.HasPrefix(health, "no leader: quorum lost") {
		nextStep = outage.GiveUp.String()
	} else {
		fmt.Fprintf(out, "         %s (%s)\n", outage.Cause, outage.Detail)
	}

	for _, effect := range outage.Effects {
		fmt.Fprintf(out, "           %s\n", effect)
	}
	fmt.Fprintf(out, "         %s\n", nextStep)
}

func printStatus(out io.Writer, s admin.Status) error {
	mesh := s.Cluster.ID
	if mesh == "" {
		mesh = "none yet"
	}
	fmt.Fprintf(out, "mesh     %s\nnode     %s (%s), zone %s, flotilla %s\nhealth   %s\n", mesh, s.Node.Name, s.Node.ID, s.Node.Zone, s.Node.Version, s.DescribeHealth())
	printWarnings(out, s)
	for _, m := range s.Members {
		if m.Failing != nil {
			fmt.Fprintf(out, "         %s could not copy %s: %s\n", m.Name, cli.Pluralize(m.Failing.Blobs, "blob"), cmp.Or(m.Failing.Why, "only administrators see why"))
		}
	}
	if s.Votes.Summary != "" { // a node that knows no voter yet has none
		fmt.Fprintf(out, "votes    %s\n", s.Votes.Summary)
	}
	if len(s.ZoneStatus) > 0 {
		fmt.Fprintf(out, "survive  %s\n", formatSurvivalGoal(s.Cluster))
	}
	if s.Running != nil {
		fmt.Fprintf(out, "running  %s\n", s.Running)
	}
	for _, m := range s.Members {
		if work := m.Deltas.String(); work != "" {
			fmt.Fprintf(out, "deltas   %s: %s\n", m.Name, work)
		}
	}
	printBucket(out, s.Bucket)
	fmt.Fprintf(out, "copies   %s\ndisk     %s\n\n", formatCopies(s), formatDiskSpace(s))
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tZONE\tROLE\tSTATE\tSHARE\tFREE\tVERSION\tFEATURE LEVEL\tPEER ADDRESS\tID")
	for _, m := range s.Members {
		state := m.State
		if m.Standing != "in" {
			state += ", " + m.Standing
		}
		role := m.Role
		if role == "replica" { // the JSON keeps the released name
			role = "non-voter"
		}
		free := "?"
		version := "?"
		level := "?"
		if m.Version != "" {
			free = cli.FormatSize(int64(m.Disk.Free))
			version = m.Version
			level = strconv.Itoa(int(m.Level))
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n",
			m.Name, m.Zone, role, state, formatShare(m, s.Members), free, version, level, m.Address, m.ID)
	}
	if err := w.Flush(); err != nil { // so that the next table gets its own column widths
		return err
	}
	if err := printZones(out, s.ZoneStatus); err != nil {
		return err
	}
	if len(s.Zones) > 0 {
		fmt.Fprintf(out, "\n%s:\n", describeTraffic(s.Zones))
		fmt.Fprintln(w, "FROM\tTO\tPULL\tPUSH\tREPAIR\tREBALANCE\tSAVED BY DELTAS")
	}
	for _, z := range s.Zones {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s%s\n", z.From, z.To, cli.FormatSize(z.Pull), cli.FormatSize(z.Push), cli.FormatSize(z.Repair), cli.FormatSize(z.Rebalance), cli.FormatSize(z.Saved), formatDeltaMisses(z))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	return printTransfers(out, s)
}

// formatShare returns the part of m in the weight of the members that receive blobs.
func formatShare(m admin.MemberStatus, members []admin.MemberStatus) string {
	if m.Standing != "in" || m.Weight == 0 {
		return admin.FormatPercent(0)
	}

	var total float64
	for _, other := range members {
		if other.Standing == "in" {
			total += float64(other.Weight)
		}
	}
	return admin.FormatPercent(100 * float64(m.Weight) / total)
}

// describeTraffic returns the caption of the table of traffic.
func describeTraffic(rows []admin.ZoneTraffic) string {
	const caption = "Traffic between zones since the nodes started"
	if slices.ContainsFunc(rows, func(z admin.ZoneTraffic) bool { return z.From == "outside" }) {
		return caption + ` ("outside" is the upstream registries and the centre)`
	}
	return caption
}

// formatDeltaMisses says how many layers crossed a link in full instead of as deltas, and why.
func formatDeltaMisses(z admin.ZoneTraffic) string {
	layers, why := z.Whole()
	if layers == 0 {
		return ""
	}
	return fmt.Sprintf("  %s downloaded in full: %s", cli.Pluralize(int(layers), "layer"), why)
}

// formatCopies returns the configured number of copies, and the actual number if too few members can
// store blobs.
func formatCopies(s admin.Status) string {
	owners := 0
	for _, m := range s.Members {
		if m.Weight > 0 && m.Standing == "in" {
			owners++
		}
	}
	text := fmt.Sprintf("%d of each blob", s.Cluster.Replicas)
	if b := s.Bucket; b != nil && len(b.Zones) > 0 {
		text = fmt.Sprintf("%d of each unsaved blob", s.Cluster.Replicas)
	}
	if missing := s.Cluster.Replicas - owners; owners > 0 && missing > 0 {
		text += fmt.Sprintf(" desired; only %d stored until you add %s", owners, cli.Pluralize(missing, "more storage node"))
	}
	return text + describeSavedCopies(s)
}

// formatDiskSpace describes the node's free space. It adds the member with the least free space, if that
// member's figure is different.
func formatDiskSpace(s admin.Status) string {
	text := fmt.Sprintf("%s free of %s", cli.FormatSize(int64(s.Disk.Free)), cli.FormatSize(int64(s.Disk.Total)))
	least := admin.MemberStatus{}
	known := 0
	for _, m := range s.Members {
		if m.Disk.Total == 0 {
			continue
		}
		known++
		if known == 1 || m.Disk.Free < least.Disk.Free {
			least = m
		}
	}
	if known > 1 && least.ID != s.Node.ID && cli.FormatSize(int64(least.Disk.Free)) != cli.FormatSize(int64(s.Disk.Free)) {
		text += fmt.Sprintf("; lowest in the mesh: %s with %s free of %s", least.Name, cli.FormatSize(int64(least.Disk.Free)), cli.FormatSize(int64(least.Disk.Total)))
	}
	var idle int64
	for _, m := range s.Members {
		idle += m.Disk.IdleUploadBytes
	}
	if idle > 0 {
		text += fmt.Sprintf("; unfinished uploads use %s in the mesh", cli.FormatSize(idle))
	}
	return text
}

// printTransfers prints the table of running blob transfers between nodes.
func printTransfers(out io.Writer, s admin.Status) error {
	if len(s.Transfers) == 0 {
		return nil
	}
	fmt.Fprintln(out, "\nTransfers in progress:")
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "BLOB\tFROM\tTO\tRECEIVED\tSIZE\tTIME LEFT\tREQUESTED BY")
	for _, t := range s.Transfers {
		reason := "a client"
		if t.Repair {
			reason = "repair"
		} else if t.Background {
			reason = "prefetch"
		}
		if delta := t.Delta.String(); delta != "" {
			reason += "; " + delta
		}
		left := "?"
		if t.Rate > 0 {
			left = max(time.Duration(float64(t.Size-t.Received)/float64(t.Rate)*float64(time.Second)).Round(time.Second), time.Second).String()
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", cli.ShortDigest(t.Digest), cli.FormatNodeWithZone(t.From), cli.FormatNodeWithZone(t.To), cli.FormatSize(t.Received), cli.FormatSize(t.Size), left, reason)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if more := s.TransfersTotal - len(s.Transfers); more > 0 {
		fmt.Fprintf(out, "and %d more\n", more)
	}
	return nil
}
