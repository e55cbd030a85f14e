package setup

import "testing"

func TestSettingDoesNotJoinAContinuedLine(t *testing.T) {
	t.Parallel()
	got := replaceSettings("NO_PROXY=a,\\\n", map[string]string{"apply": "initial.yaml"})
	if want := "NO_PROXY=a,\\\n\nFLOTILLA_APPLY=initial.yaml\n"; got != want {
		t.Errorf("the file is %q; want %q", got, want)
	}
}

func TestSettingLeavesSimilarVariables(t *testing.T) {
	t.Parallel()
	const others = "FLOTILLA_NAME_2=b\nOLD_FLOTILLA_NAME=c\n#FLOTILLA_NAME=d\n"

	got := replaceSettings(" FLOTILLA_NAME =old\n"+others, map[string]string{"name": "a"})
	if want := others + "FLOTILLA_NAME=a\n"; got != want {
		t.Errorf("after setting the name, the file is %q; want %q", got, want)
	}
}

func TestSettingReplacesEveryLineOfItsVariable(t *testing.T) {
	t.Parallel()
	const text = "FLOTILLA_NAME=old\nFLOTILLA_NAME=older\n"
	for value, want := range map[string]string{"a": "FLOTILLA_NAME=a\n", "": "\n"} {
		if got := replaceSettings(text, map[string]string{"name": value}); got != want {
			t.Errorf("after setting the name to %q, the file is %q; want %q", value, got, want)
		}
	}
}
