package cli

import (
	"testing"

	"github.com/spf13/cobra"
)

func TestFormatCommandRepeatsConnectionFlags(t *testing.T) {
	for _, name := range []string{"HOME", "XDG_CONFIG_HOME"} {
		t.Setenv(name, t.TempDir())
	}
	t.Setenv("FLOTILLA_SERVER", "https://ann:secret@usual.test")
	t.Setenv("FLOTILLA_SECRET_FILE", `"usual.secret"`)
	t.Setenv("FLOTILLA_CA", "")
	for _, row := range []struct {
		flags []string
		want  string
	}{
		{nil, ""},
		{[]string{"--server", "other.test:5000"}, " --server other.test:5000"},
		{[]string{"--server", "https://bob:hunter2@other.test"}, " --server https://other.test"},
		{[]string{"--server", "bob:hunter2@other.test"}, " --server http://other.test"},
		{[]string{"--server", "https://bob:1234/x@other.test"}, " --server URL"},
		{[]string{"--server", "http://[::1]:5000"}, " --server 'http://[::1]:5000'"},
		{[]string{"--secret-file", "", "--ca", "ann's $CA"}, ` --secret-file '' --ca 'ann'\''s $CA'`},
		{[]string{"--insecure-tls", "--plaintext"}, " --insecure-tls --plaintext"},
		{[]string{"--insecure-tls=false"}, ""},
	} {
		var got string
		c := &cobra.Command{Run: func(c *cobra.Command, _ []string) { got = FormatCommand(c, "gc --deleted") }}
		new(Remote).AddFlags(c)
		c.SetArgs(append([]string{}, row.flags...))
		if err := c.ExecuteContext(t.Context()); err != nil {
			t.Fatal(err)
		}
		if want := "flotilla gc --deleted" + row.want; got != want {
			t.Errorf("%q: got %q, want %q", row.flags, got, want)
		}
	}
}
