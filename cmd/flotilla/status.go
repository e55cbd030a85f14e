package main

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func statusCommand() *cobra.Command {
	var r remote
	var asJSON bool
	c := &cobra.Command{
		Use:   "status",
		Short: "Show the members, zones, leader and health of the mesh",
		Long: `Show the members, zones, leader and health of the mesh, as one node sees them.
The command fails (exit code 1) if that node is not healthy. A healthy node serves
pulls, knows a leader for pushes, and has free disk space.`,
		RunE: func(c *cobra.Command, _ []string) error {
			s, err := r.client().Status(c.Context())
			if err != nil {
				return err
			}
			if err := show(c, asJSON, s, printStatus); err != nil {
				return err
			}
			if s.Health != "ok" {
				return fmt.Errorf("%s is not healthy: %s", s.Node.Name, s.Health)
			}
			return nil
		},
	}
	r.flags(c)
	jsonFlag(c, &asJSON)
	return c
}

func printStatus(out io.Writer, s admin.Status) error {
	mesh := s.Cluster.ID
	if mesh == "" {
		mesh = "none yet"
	}
	fmt.Fprintf(out, "mesh     %s\nnode     %s (%s), zone %s, flotilla %s\nhealth   %s\n", mesh, s.Node.Name, s.Node.ID, s.Node.Zone, s.Node.Version, s.Health)
	for _, note := range s.Notes {
		fmt.Fprintf(out, "         %s\n", note)
	}
	for _, m := range s.Members {
		if m.Failing != nil {
			fmt.Fprintf(out, "         %s could not copy %s: %s\n", m.Name, count(m.Failing.Blobs, "blob"), cmp.Or(m.Failing.Why, "only administrators see why"))
		}
	}
	if s.Votes.Summary != "" { // a node of an earlier version says nothing of votes
		fmt.Fprintf(out, "votes    %s\n", s.Votes.Summary)
	}
	fmt.Fprintf(out, "copies   %s\ndisk     %s\n\n", copiesOf(s), diskOf(s))
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tZONE\tROLE\tSTATE\tWEIGHT\tFREE\tVERSION\tLEVEL\tADDRESS\tID")
	for _, m := range s.Members {
		state := m.State
		if m.Standing != "in" {
			state += ", " + m.Standing
		}
		role := m.Role
		if role == "replica" { // the released name in JSON
			role = "non-voter"
		}
		free, version, level := "?", "?", "?"
		if m.Version != "" {
			free, version, level = size(int64(m.Disk.Free)), m.Version, strconv.Itoa(int(m.Level))
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%d GiB\t%s\t%s\t%s\t%s\t%s\n", m.Name, m.Zone, role, state, m.Weight, free, version, level, m.Address, m.ID)
	}
	if len(s.Zones) > 0 {
		if err := w.Flush(); err != nil { // a table of its own
			return err
		}
		fmt.Fprintln(w, "\nFROM\tTO\tPULL\tPUSH\tREPAIR\tREBALANCE\tSAVED")
	}
	for _, z := range s.Zones {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s%s\n", z.From, z.To, size(z.Pull), size(z.Push), size(z.Repair), size(z.Rebalance), size(z.Saved), wholeLayers(z))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	return printTransfers(out, s)
}

// wholeLayers says why layers crossed a link whole.
func wholeLayers(z admin.ZoneTraffic) string {
	layers, why := z.Whole()
	if layers == 0 {
		return ""
	}
	return fmt.Sprintf("  %s whole: %s", count(int(layers), "layer"), why)
}

// copiesOf says how many copies each blob has, and how many until enough members can
// have one.
func copiesOf(s admin.Status) string {
	owners := 0
	for _, m := range s.Members {
		if m.Weight > 0 && m.Standing == "in" {
			owners++
		}
	}
	text := fmt.Sprintf("%d of each blob", s.Cluster.Replicas)
	if missing := s.Cluster.Replicas - owners; owners > 0 && missing > 0 {
		text += fmt.Sprintf("; %d until %s can store blobs", owners, count(missing, "more member"))
	}
	return text
}

// diskOf says how much the node's disk has left, and which member has least, if it is
// another one.
func diskOf(s admin.Status) string {
	text := fmt.Sprintf("%s free of %s", size(int64(s.Disk.Free)), size(int64(s.Disk.Total)))
	least, known := admin.MemberStatus{}, 0
	for _, m := range s.Members {
		if m.Disk.Total == 0 {
			continue
		}
		if known++; known == 1 || m.Disk.Free < least.Disk.Free {
			least = m
		}
	}
	if known > 1 && least.ID != s.Node.ID && size(int64(least.Disk.Free)) != size(int64(s.Disk.Free)) {
		text += fmt.Sprintf("; least: %s with %s free of %s", least.Name, size(int64(least.Disk.Free)), size(int64(least.Disk.Total)))
	}
	return text
}

// printTransfers says who takes what from whom.
func printTransfers(out io.Writer, s admin.Status) error {
	if len(s.Transfers) == 0 {
		return nil
	}
	fmt.Fprintln(out)
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "BLOB\tFROM\tTO\tDONE\tSIZE\tTIME LEFT\tFOR")
	for _, t := range s.Transfers {
		reason := "a client"
		if t.Repair {
			reason = "repair"
		}
		left := "?"
		if t.Rate > 0 {
			left = max(time.Duration(float64(t.Size-t.Received)/float64(t.Rate)*float64(time.Second)).Round(time.Second), time.Second).String()
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", short(t.Digest), placed(t.From), placed(t.To), size(t.Received), size(t.Size), left, reason)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if more := s.TransfersTotal - len(s.Transfers); more > 0 {
		fmt.Fprintf(out, "and %d more\n", more)
	}
	return nil
}
