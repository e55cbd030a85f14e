package upstreamcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// MachinesCommand builds the command "machines".
func MachinesCommand() *cobra.Command {
	return frame.ReportCommand(&cobra.Command{
		Use:   "machines",
		Short: "Show whether the mesh stores the images that Kubernetes runs",
		Long: `Show whether the mesh stores the images that Kubernetes nodes (machines) run, and whether
those nodes pull through the mesh. The command lists each image that is blocked or not stored,
and each Kubernetes node that bypasses the mesh, with the cause, and then exits with 1.
--json lists all images and Kubernetes nodes.`,
	}, (*client.Client).Machines, printMachines, func(list admin.MachineList) error {
		var errs []error
		if n := list.Summary.Blocked; n > 0 {
			errs = append(errs, errors.New(admin.Pluralize(n, "running image is blocked", "running images are blocked")))
		}
		if n := list.Summary.Images - list.Summary.Held - list.Summary.Blocked; n > 0 {
			errs = append(errs, errors.New(admin.Pluralize(n, "running image is not stored", "running images are not stored")))
		}
		if n := list.Summary.Bypassing; n > 0 {
			errs = append(errs, errors.New(admin.Pluralize(n, "Kubernetes node bypasses the mesh", "Kubernetes nodes bypass the mesh")))
		}
		return errors.Join(errs...)
	})
}

func printMachines(out io.Writer, list admin.MachineList) error {
	s := list.Summary
	if s.Images+s.Machines == 0 {
		_, err := fmt.Fprintln(out, "no Kubernetes node reports to this mesh; see flotilla mirror agent --help")
		return err
	}
	fmt.Fprintln(out, s)
	var blocked, images, machines []string
	for _, i := range list.Images {
		row := fmt.Sprintf("%s\t%s\t%s\t%s", i.Name, cmp.Or(cli.ShortDigest(i.Digest), "-"), cmp.Or(strings.Join(i.Machines, ","), "-"), i.Cause)
		if len(i.Pods) > 0 {
			row += ";" + admin.DescribePods(i.Pods[:1])
		}
		if i.Blocked != "" {
			blocked = append(blocked, row)
		} else if !i.Held {
			images = append(images, row)
		}
	}
	for _, m := range list.Machines {
		if m.Verdict != admin.MachineUsesMesh {
			machines = append(machines, fmt.Sprintf("%s\t%s\t%s\t%s", m.Machine, cmp.Or(m.Cluster, "-"), m.Verdict, cmp.Or(m.Cause, "-")))
		}
	}
	err := errors.Join(
		printRowsIfAny(out, "BLOCKED\tDIGEST\tRUNS ON\tCAUSE", blocked),
		printRowsIfAny(out, "NOT STORED\tDIGEST\tRUNS ON\tCAUSE", images),
		printRowsIfAny(out, "MACHINE\tCLUSTER\tUSES THE MESH\tCAUSE", machines),
	)
	if list.Unreported > 0 {
		fmt.Fprintf(out, "\n%s not reported recently; check the mirror agents\n", admin.Pluralize(list.Unreported, "Kubernetes node has", "Kubernetes nodes have"))
	}
	if unnamed := s.Images - s.Held - len(blocked) - len(images) + s.Machines - s.UsingMesh - list.Unreported - len(machines); unnamed > 0 {
		fmt.Fprintf(out, "\nfurther problems that are hidden: %d; only administrators and auditors see all images and Kubernetes nodes\n", unnamed)
	}
	if len(list.Silent) > 0 {
		fmt.Fprintf(out, "\nno answer from %s, whose reports may be missing\n", strings.Join(list.Silent, ", "))
	}
	return err
}

func printRowsIfAny(out io.Writer, heading string, rows []string) error {
	if len(rows) == 0 {
		return nil
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "\n%s\n%s\n", heading, strings.Join(rows, "\n"))
	return w.Flush()
}
