package commands

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/buildinfo"
)

func TestManualPage(t *testing.T) {
	t.Parallel()
	root := &cobra.Command{Use: "flotilla"}
	c := &cobra.Command{Use: "sail PORT", Short: "Go to a port", Long: "Go there.\n\n  flotilla sail a\\b\n\n.hidden is no request", Run: func(*cobra.Command, []string) {}}
	c.Flags().String("speed", "5", "`knots` to go at")
	root.AddCommand(c)
	page := renderManPage(c, buildinfo.Info{Version: "v1", Date: "2026-01-02"})
	for _, want := range []string{
		".TH FLOTILLA\\-SAIL 1 \"2026-01-02\" \"flotilla v1\"\n",
		"flotilla\\-sail \\- Go to a port\n",
		"flotilla sail PORT",
		".nf\n  flotilla sail a\\eb\n",
		".fi\n\\&.hidden is no request\n",
		"\\fB\\-\\-speed\\fR \\fIknots\\fR\nknots to go at (default 5)\n",
		".SH SEE ALSO\n.BR flotilla (1)\n",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
}
