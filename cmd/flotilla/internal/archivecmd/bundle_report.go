package archivecmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

func bundleReportCommand() *cobra.Command {
	var r cli.Remote
	var site string
	var asJSON bool
	c := &cobra.Command{
		Use:   "report INVENTORY",
		Short: "At the centre: update the state of an air-gapped site from its inventory file",
		Long: `Record the inventory that has come back from a site as its report, so that flotilla edge list
and flotilla where show its state. bundle export --site NAME --have INVENTORY does that too.
Make the inventory after the site has imported the bundle that you want to confirm.`,
		Args: cli.OneArgument("inventory file"),
		RunE: func(c *cobra.Command, args []string) error {
			inventory, err := readInventory(args[0])
			if err != nil {
				return err
			}
			if site == "" && inventory.Receipt != nil {
				site = inventory.Receipt.Site
			}
			if site == "" {
				return cli.NewUsageError(errors.New("the inventory names no site, because the site has imported no bundle made with --site: add --site NAME"))
			}
			recorded, err := r.Client().RecordInventory(c.Context(), site, inventory)
			if err != nil {
				return err
			}
			cli.PrintWarnings(c, recorded.Warnings)
			details, err := r.Client().Site(c.Context(), site)
			if err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, details.Site, func(out io.Writer, s admin.Site) error {
				_, err := fmt.Fprintf(out, "%s is %s; %s\n", s.Name, s.State, s.Why)
				return err
			})
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&site, "site", "", "name of the site (default: the name in the inventory)")
	return c
}

func readInventory(path string) (inventory admin.Inventory, _ error) {
	text, err := readAtMost(path, 32<<20)
	if err != nil {
		return inventory, err
	}
	if json.Unmarshal(textfile.Normalize(text), &inventory) != nil || inventory.Format != admin.InventoryFormat || inventory.Blobs == nil {
		return inventory, fmt.Errorf("%s is not a whole inventory of format %d, as flotilla bundle inventory prints it", path, admin.InventoryFormat)
	}
	return inventory, nil
}
