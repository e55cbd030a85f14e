package imagecmd

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// VerifyCommand builds the command "verify".
func VerifyCommand() *cobra.Command {
	return frame.ReportCommand(&cobra.Command{
		Use:   "verify",
		Short: "Check the tags that need a signature or an attestation",
		Long: `Show the sections "signers" and "require" of the configuration, and check the existing
tags against them. A tag can fail if it is older than its rule, or if its signature or
the key was removed. The age of attestations does not count here.

The command changes nothing. It exits with 1 if a tag fails, or a rule is not enforced.`,
	}, (*client.Client).VerifyAllTags, printRequirementReport, func(report admin.RequirementReport) error {
		if report.Failed > 0 {
			return errors.New("some tags do not meet their rules: sign their images, update the signers, or move the tags")
		}
		if len(report.Warnings) > 0 {
			return errors.New("some rules are not enforced")
		}
		return nil
	})
}

func printRequirementReport(out io.Writer, report admin.RequirementReport) error {
	if len(report.Rules) == 0 {
		_, err := fmt.Fprintln(out, `No tag needs a signature. Add the sections "signers" and "require" with flotilla apply.`)
		return err
	}
	for _, line := range report.Rules {
		fmt.Fprintln(out, line)
	}
	fmt.Fprintln(out)
	for _, warning := range report.Warnings {
		fmt.Fprintln(out, "warning:", warning)
	}
	for _, failure := range report.Failures {
		fmt.Fprintln(out, failure.Message)
	}
	_, err := fmt.Fprintf(out, "tags: %d passed, %d failed\n", report.Passed, report.Failed)
	return err
}
