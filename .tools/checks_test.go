package tools

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const fakeTargets = `
fake-pass: ; @echo "SKIPPED in an earlier line"; echo "all good"
fake-skip: ; @echo "vuln: SKIPPED: no database"
fake-part: ; @echo "3 passed; INCOMPLETE: 1 not checked"
fake-fail: ; @echo "INCOMPLETE and broken"; exit 1
fake-silent: ; @true
`

// TestCheckSummary runs deploy/test/lib/checks.sh, which must report only a complete check as ok.
func TestCheckSummary(t *testing.T) {
	makefile := filepath.Join(t.TempDir(), "fake.mk")
	if err := os.WriteFile(makefile, []byte(fakeTargets), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		args        []string
		want        string
		wantFailure bool
	}{
		{[]string{"fake-pass", "fake-skip", "fake-silent"}, `ok make fake-pass: all good
SKIPPED make fake-skip: vuln: SKIPPED: no database
ok make fake-silent: ` + `
checks: 2 passed, 0 failed, 1 skipped
`, false},
		{[]string{"fake-fail", "fake-part"}, `FAILED make fake-fail: INCOMPLETE and broken
INCOMPLETE make fake-part: 3 passed; INCOMPLETE: 1 not checked
checks: 0 passed, 1 failed, 0 skipped
checks: 1 incomplete
`, true},
		{[]string{"--background", "fake-fail fake-skip", "--background", "fake-pass"}, `FAILED make fake-fail: INCOMPLETE and broken
SKIPPED make fake-skip: vuln: SKIPPED: no database
ok make fake-pass: all good
checks: 1 passed, 1 failed, 1 skipped
`, true},
		{[]string{"--gate", "fake-fail", "fake-pass"}, "checks: 0 passed, 1 failed, 0 skipped\n", true},
		{[]string{"--background", "fake-fail"}, "checks: 0 passed, 1 failed, 0 skipped\n", true},
	} {
		cmd := exec.Command("../deploy/test/lib/checks.sh", test.args...)
		cmd.Env = append(os.Environ(), "MAKEFILES="+makefile, "CHECK_LOGS="+t.TempDir())
		out, err := cmd.CombinedOutput()
		got := regexp.MustCompile(` \(\d+ s, CPU \d+ s\)`).ReplaceAllString(string(out), "")
		if _, end, _ := strings.Cut(got, "== the end of make fake-fail\n"); strings.HasPrefix(end, "INCOMPLETE and broken") != test.wantFailure {
			t.Errorf("%s: only a failure should be repeated:\n%s", test.args, got)
		}
		if !strings.HasSuffix(got, test.want) || (err != nil) != test.wantFailure {
			t.Errorf("%s: %v\n%s\nwant it to end with\n%s", test.args, err, got, test.want)
		}
	}
}

// TestVerdicts runs the functions of deploy/test/lib/lib.sh with which the scripts judge their figures.
func TestVerdicts(t *testing.T) {
	for call, want := range map[string]string{
		"judge_goal 9 '<=' 10":      "met",
		"judge_goal 11.4 '<=' 10":   "near",
		"judge_goal 11.6 '<=' 10":   "MISSED",
		"judge_goal 8.6 '>=' 10":    "near",
		"judge_goal 8.4 '>=' 10":    "MISSED",
		"judge_goal 1e+03 '>' 10":   "met",
		"judge_goal 0 '<=' 0":       "met",
		"judge_goal 1 '<=' 0":       "MISSED",
		"judge_goal '' '<=' 10":     "MISSED",
		"judge_goal -nan '<=' 10":   "MISSED",
		"judge_limit 10 '==' 10":    "met",
		"judge_limit 10 '<' 10":     "MISSED",
		"judge_limit 10.01 '<=' 10": "MISSED",
	} {
		out, err := exec.Command("bash", "-euc", "source ../deploy/test/lib/lib.sh; "+call).CombinedOutput()
		if string(out) != want+"\n" || (err != nil) != (want == "MISSED") {
			t.Errorf("%s: %q, %v; want %s", call, out, err, want)
		}
	}
}
