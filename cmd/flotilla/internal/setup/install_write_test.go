package setup

import "testing"

func TestSettingDoesNotJoinAContinuedLine(t *testing.T) {
	t.Parallel()
	got := replaceSettings("NO_PROXY=a,\\\n", map[string]string{"apply": "initial.yaml"})
	if want := "NO_PROXY=a,\\\n\nFLOTILLA_APPLY=initial.yaml\n"; got != want {
		t.Errorf("the file is %q; want %q", got, want)
	}
}
