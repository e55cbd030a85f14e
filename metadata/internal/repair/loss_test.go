package repair

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

var noon = time.Date(2026, 5, 4, 12, 0, 0, 0, time.UTC)

func TestLossesOfEarlierRelease(t *testing.T) {
	for name, content := range map[string]string{
		LossFile:                     `{"At":"2026-05-04T12:00:00Z","Problem":"a reclaim","Repair":"","HasLostChanges":true}`,
		"damaged/000001/report.json": `{"At":"2026-05-04T12:00:00Z","Repair":"rebuilt the log","HasLostChanges":true}`,
		reseededFile:                 "",
		reseededFile + ".copy":       "",
	} {
		dir := t.TempDir()
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(content), 0o600)); err != nil {
			t.Fatal(err)
		}
		now, _ := ListLosses(dir, noon.Add(time.Hour))
		later, _ := ListLosses(dir, noon.Add(reportTTL))
		endsWithList := strings.HasPrefix(name, reseededFile)
		if len(now) != 1 || (len(later) == 1) != endsWithList {
			t.Fatalf("%s: %+v, and after a week %+v", name, now, later)
		}

		// The warning tells the operator when it ends, and which file to delete.
		loss := now[0]
		hasFile := loss.OldFile != "" && strings.HasPrefix(path, strings.TrimSuffix(loss.OldFile, "*"))
		if !hasFile || loss.Cause == "" || loss.EndsWithList != endsWithList || loss.At.Equal(noon) == endsWithList {
			t.Errorf("%s: the loss is %+v, want its file, its cause, and its time unless it ends with the list", name, loss)
		}
		if strings.HasSuffix(name, reportFile) && !loss.To.Equal(noon) {
			t.Errorf("%s: the lost changes end at %v, want the time of the repair", name, loss.To)
		}
	}
}

func TestRecordLoss(t *testing.T) {
	dir := t.TempDir()
	err := errors.Join(
		RecordLoss(dir, Loss{ID: "x", To: noon, Cause: "an old disk", Told: []string{"a"}}, noon),
		RecordLoss(dir, Loss{ID: "x", From: noon.Add(-time.Hour), To: noon, Told: []string{"b"}}, noon.Add(time.Minute)),
		RecordLoss(dir, Loss{Cause: "a seed", EndsWithList: true}, noon),
		EndListLosses(dir, noon),
	)
	losses, _ := ListLosses(dir, noon)
	if err != nil || len(losses) != 1 || !slices.Equal(losses[0].Told, []string{"a", "b"}) {
		t.Fatalf("%+v, %v", losses, err)
	}
	for _, part := range []string{"after 2026-05-04 11:00:00 UTC up to 2026-05-04 12:00:00 UTC", "an old disk", "undone", "until 2026-05-11 12:00:00"} {
		if got := losses[0].Describe(dir); !strings.Contains(got, part) {
			t.Errorf("%q lacks %q", got, part)
		}
	}
}

func TestDroppedHistoryIsNeverDeleted(t *testing.T) {
	dir := t.TempDir()
	var kept string
	for i := range 2 * maxAsides {
		aside, err := createAside(dir, Report{At: noon, IsKept: i == 1})
		if err := errors.Join(err, os.Mkdir(filepath.Join(aside.dir, stateDir), 0o700)); err != nil {
			t.Fatal(err)
		}
		if i == 1 {
			kept = filepath.Join(aside.dir, stateDir)
		}
	}
	FreeSpace(dir)
	err := DeleteExpired(dir, noon.Add(2*reportTTL))
	if _, statErr := os.Stat(kept); errors.Join(err, statErr) != nil || len(listAsides(dir)) != 1 {
		t.Errorf("%v, %v; left are %q", err, statErr, listAsides(dir))
	}
}

// A link to itself cannot be read even by root. In place of the directory it proves no loss, unlike in place of the record.
func TestUnreadableDirectoryIsNoLoss(t *testing.T) {
	dir := t.TempDir()
	loop := filepath.Join(dir, LossFile)
	if err := os.Symlink(loop, loop); err != nil {
		t.Skip(err)
	}
	if losses, err := ListLosses(loop, noon); len(losses) != 0 || err == nil {
		t.Errorf("an unreadable directory: %+v, %v", losses, err)
	}
	if losses, err := ListLosses(dir, noon); len(losses) != 1 || err != nil {
		t.Errorf("an unreadable record: %+v, %v", losses, err)
	}

	must(t, os.Symlink(reseededFile, filepath.Join(dir, reseededFile)))
	if losses, err := ListLosses(dir, noon); len(losses) != 2 || err != nil {
		t.Errorf("with an unreadable file of an earlier release the losses are %+v, %v; want one more", losses, err)
	}
}

func TestEachEventIsRecordedOnce(t *testing.T) {
	hour := func(h time.Duration) time.Time { return noon.Add((h - 12) * time.Hour) }
	named := func(to time.Duration) Loss { return Loss{ID: "x", To: hour(to), Changes: []string{"a push"}} }
	for name, row := range map[string]struct {
		first, second Loss
		want          string // the hours of From, To and At of each loss
	}{
		"another ID":            {Loss{ID: "x"}, Loss{ID: "y"}, "0-0@12 0-0@12 "},
		"another cause":         {Loss{Cause: "x"}, Loss{Cause: "y"}, "0-0@12 0-0@12 "},
		"another end":           {Loss{To: hour(1)}, Loss{To: hour(2)}, "0-1@12 0-2@12 "},
		"the same end":          {Loss{To: hour(1), At: hour(5)}, Loss{To: hour(1)}, "0-1@5 "},
		"a better period":       {Loss{ID: "x", To: hour(9)}, Loss{ID: "x", From: hour(1), To: hour(2)}, "1-2@12 "},
		"no better period":      {Loss{ID: "x", To: hour(9)}, Loss{ID: "x", To: hour(2)}, "0-9@12 "},
		"a second period":       {Loss{ID: "x", From: hour(1)}, Loss{ID: "x", From: hour(2)}, "1-0@12 "},
		"the first names":       {Loss{ID: "x", To: hour(9)}, named(2), "0-2@12 "},
		"later changes":         {named(2), named(3), "0-3@12 "},
		"earlier changes":       {named(2), named(1), "0-2@12 "},
		"again after it ended":  {Loss{ID: "x", At: noon.Add(-reportTTL)}, Loss{ID: "x"}, "0-0@12 "},
		"it waits for its list": {Loss{EndsWithList: true, At: hour(1).Add(-reportTTL)}, Loss{ID: "x"}, "0-0@1 0-0@12 "},
	} {
		dir := filepath.Join(t.TempDir(), "new")
		must(t, errors.Join(RecordLoss(dir, row.first, noon), RecordLoss(dir, row.second, noon)))
		losses, err := ListLosses(dir, noon)
		got := ""
		for _, l := range losses {
			got += fmt.Sprintf("%d-%d@%d ", l.From.Hour(), l.To.Hour(), l.At.Hour())
		}
		if got != row.want || err != nil {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

func TestNewestLossesStayUntilTheListArrives(t *testing.T) {
	dir := t.TempDir()
	for age := range time.Duration(maxLosses + 1) {
		must(t, RecordLoss(dir, Loss{ID: age.String(), At: noon.Add(-age), EndsWithList: true}, noon))
	}
	if losses, err := ListLosses(dir, noon); len(losses) != maxLosses || !losses[maxLosses-1].At.Equal(noon) {
		t.Errorf("%+v, %v", losses, err)
	}
	must(t, os.WriteFile(filepath.Join(dir, reseededFile), nil, 0o600))
	must(t, EndListLosses(dir, noon))
	expectLoss(t, dir, nil)
}

func TestDamagedRecordIsALossForAWeek(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, LossFile)
	must(t, errors.Join(os.WriteFile(name, []byte("{"), 0o600), os.Chtimes(name, noon, noon)))
	for age, want := range map[time.Duration]int{reportTTL - time.Second: 1, reportTTL: 0} {
		if losses, err := ListLosses(dir, noon.Add(age)); len(losses) != want || err != nil {
			t.Errorf("after %v: %+v, %v", age, losses, err)
		}
	}
}

func TestLossIsFoundInADirectoryThatCannotBeListed(t *testing.T) {
	dir := t.TempDir()
	must(t, RecordLoss(dir, Loss{ID: "x", To: noon}, noon))
	must(t, os.Chmod(dir, 0o100))
	t.Cleanup(func() { must(t, os.Chmod(dir, 0o700)) })

	expectLoss(t, dir, &Loss{})
}

func TestUnreadableRecordOutlastsTheArrivalOfTheList(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Symlink(LossFile, filepath.Join(dir, LossFile)))

	must(t, EndListLosses(dir, noon))

	if losses, err := ListLosses(dir, noon); len(losses) != 1 || err != nil {
		t.Errorf("the losses are %+v, %v; want the one that the record may have held", losses, err)
	}
}
