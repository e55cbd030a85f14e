package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

type verdict string

const (
	caught    verdict = "caught"
	timedOut  verdict = "timeout"   // a test used up its CPU time, or hung twice
	survived  verdict = "survived"  // all tests that reach the mutant pass
	unreached verdict = "unreached" // the mutant changes no value in any test
	harmless  verdict = "harmless"  // the mutant survived, and harmless/ says why that is no gap
	invalid   verdict = "invalid"   // the mutant's line does not compile
	pending   verdict = "pending"   // not tried yet
)

func (v verdict) isSurvivor() bool {
	return v == survived || v == unreached
}

// printBaselines names the slowest tests, because each survivor that they reach costs their time again.
func printBaselines(sorted []baseline) {
	var total time.Duration
	for _, test := range sorted {
		total += test.cpu
	}
	line := fmt.Sprintf("mutate: %d tests take %.2f s of CPU", len(sorted), total.Seconds())
	for _, test := range slices.Backward(sorted[max(0, len(sorted)-5):]) {
		line += fmt.Sprintf(", %s %.2f", test.name, test.cpu.Seconds())
	}
	fmt.Fprintln(os.Stderr, line)
}

func printVerdicts(dir string, mutants []*mutant) {
	var logic, ignoredErrors []*mutant
	for _, m := range mutants {
		if m.operator == opError {
			ignoredErrors = append(ignoredErrors, m)
		} else {
			logic = append(logic, m)
		}
	}
	inTested := printUntested(logic)
	printMutants("survivors", inTested, survived, unreached)
	printMutants("survivors that ignore an error", ignoredErrors, survived, unreached)
	printMutants("timeouts", mutants, timedOut)
	summary := countVerdicts(logic)
	if len(ignoredErrors) > 0 {
		summary += "; ignored errors: " + countVerdicts(ignoredErrors)
	}
	fmt.Printf("mutate: %s: %s\n", dir, summary)
}

// printUntested prints one line for each function with many mutants and none reached. It returns the other mutants.
func printUntested(mutants []*mutant) []*mutant {
	const maxListed = 4
	byFunction := map[string][]*mutant{}
	for _, m := range mutants {
		byFunction[m.function] = append(byFunction[m.function], m)
	}
	var others []*mutant
	for _, m := range mutants {
		group := byFunction[m.function]
		if len(group) <= maxListed || slices.ContainsFunc(group, func(m *mutant) bool { return m.verdict != unreached }) {
			others = append(others, m)
		} else if m == group[0] {
			fmt.Printf("%s:%d %s: all %d mutants unreached\n", m.path, m.line, m.function, len(group))
		}
	}
	return others
}

func printMutants(title string, mutants []*mutant, verdicts ...verdict) {
	var lines strings.Builder
	for _, m := range mutants {
		if slices.Contains(verdicts, m.verdict) {
			fmt.Fprintf(&lines, "  %-9s %s %s\n", m.verdict, m.id, m)
		}
	}
	if lines.Len() > 0 {
		fmt.Printf("%s:\n%s", title, &lines)
	}
}

func countVerdicts(mutants []*mutant) string {
	counts := map[verdict]int{}
	for _, m := range mutants {
		counts[m.verdict]++
	}
	text := fmt.Sprintf("%d mutants", len(mutants))
	for _, v := range []verdict{caught, timedOut, harmless, survived, unreached, invalid, pending} {
		if counts[v] > 0 {
			text += fmt.Sprintf(", %d %s", counts[v], v)
		}
	}
	return text
}

func writeReport(path string, mutants []*mutant) error {
	var text []byte
	for _, m := range mutants {
		text = fmt.Appendf(text, "%s\t%s\t%s\t%s\t%s\n", m.verdict, m.id, m.operator, m, m.detail)
	}
	return os.WriteFile(path, text, 0o644)
}

// readSurvivors returns the ids of the mutants in a report that no test has noticed.
func readSurvivors(path string) (map[string]bool, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	ids := map[string]bool{}
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) > 1 && slices.Contains([]verdict{survived, unreached, pending}, verdict(fields[0])) {
			ids[fields[1]] = true
		}
	}
	return ids, nil
}
