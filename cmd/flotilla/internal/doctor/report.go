package doctor

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// Values of finding.Result.
const (
	resultOK      = "ok"
	resultNote    = "note"    // advice
	resultUnknown = "unknown" // the check could not be made
	resultWarning = "warning" // some clients or features are affected
	resultFault   = "fault"   // the command exits with 1
)

// report is the output of the command. Scripts depend on the names of checks and causes.
type report struct {
	Server   string    `json:"server"`
	Image    string    `json:"image,omitempty"`
	Version  string    `json:"version"` // of this command
	Findings []finding `json:"findings"`
	// Archive describes the file of --output, if that was written.
	Archive *admin.DiagnosticsSummary `json:"archive,omitempty"`
}

// finding is one result of a check.
type finding struct {
	Check   string `json:"check"`
	Result  string `json:"result"`
	Cause   string `json:"cause,omitempty"` // for a warning of the mesh, its code
	Message string `json:"message"`
	Remedy  string `json:"remedy,omitempty"`
}

func passed(format string, args ...any) finding {
	return finding{Result: resultOK, Message: fmt.Sprintf(format, args...)}
}

func unknown(format string, args ...any) finding {
	return finding{Result: resultUnknown, Message: fmt.Sprintf(format, args...)}
}

func warning(cause, format string, args ...any) finding {
	return finding{Result: resultWarning, Cause: cause, Message: fmt.Sprintf(format, args...)}
}

func fault(cause, format string, args ...any) finding {
	return finding{Result: resultFault, Cause: cause, Message: fmt.Sprintf(format, args...)}
}

func (f finding) withRemedy(format string, args ...any) finding {
	f.Remedy = fmt.Sprintf(format, args...)
	return f
}

func (f finding) isFault() bool { return f.Result == resultFault }

// faultError returns an error that names the causes of all faults, or nil if there is none.
func (r report) faultError() error {
	var causes []string
	for _, f := range r.Findings {
		if cause := cli.QuoteIfUnprintable(f.Cause); f.isFault() && !slices.Contains(causes, cause) {
			causes = append(causes, cause)
		}
	}
	if len(causes) == 0 {
		return nil
	}
	return fmt.Errorf("found %s: %s", cli.Pluralize(len(causes), "fault"), strings.Join(causes, ", "))
}

// newFindingPrinter returns a function that prints findings, and each remedy only with the first that has it.
func newFindingPrinter(out io.Writer) func(finding) {
	isPrinted := map[string]bool{}
	return func(f finding) {
		f.Message = strings.TrimSuffix(f.Message, ": "+f.Remedy) // a warning of the mesh may end in its remedy
		if isPrinted[f.Remedy] {
			f.Remedy = ""
		}
		isPrinted[f.Remedy] = true
		printFinding(out, f)
	}
}

// printFinding quotes what a terminal would interpret, because messages repeat what servers have sent.
func printFinding(out io.Writer, f finding) {
	fmt.Fprintf(out, "%-8s %-12s %s\n", f.Result, f.Check, cli.QuoteIfUnprintable(f.Message))
	if f.Remedy != "" {
		fmt.Fprintf(out, "%21s remedy: %s\n", "", cli.QuoteIfUnprintable(f.Remedy))
	}
}
