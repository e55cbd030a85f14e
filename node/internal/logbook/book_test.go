package logbook

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	hour  = 60 * 60
	start = 1_600_000_000 / secondsPerDay * secondsPerDay
)

func nameImage(n int) string { return fmt.Sprintf("%012x", n) }

// newWatchedBook returns a book in which each fact holds for the whole interval.
func newWatchedBook(i Interval, facts ...Fact) Book {
	return Book{Series: []Series{{1, i}}, Served: newTimeline(NewView(facts, false), i, CentreClock)}
}

// reencode returns b as a centre reads it.
func reencode(t *testing.T, b Book) Book {
	t.Helper()
	encoded := b.Fold().Encode()
	decoded, err := Decode(encoded)
	if err != nil {
		t.Fatalf("a folded book of %d bytes cannot be decoded: %v", len(encoded), err)
	}
	if !bytes.Equal(decoded.Encode(), encoded) {
		t.Fatal("decoding and encoding a book has changed it")
	}
	return decoded
}

// drawParts returns books of one hour each, some of which are missing, and the image of each repository by hour.
func drawParts(random *rand.Rand, hours, repos int) (parts []Book, truth [][]int) {
	images := make([]int, repos)
	for h := range hours {
		var facts []Fact
		for repo := range images {
			if random.IntN(1+repo%7) == 0 {
				images[repo] = random.IntN(4) // 0 stands for none
			}
			if images[repo] > 0 {
				facts = append(facts, Fact{Repo: fmt.Sprint("app-", repo), Tag: "stable", Image: nameImage(images[repo])})
			}
		}
		truth = append(truth, slices.Clone(images))

		if random.IntN(5) > 0 {
			part := newWatchedBook(Interval{start + int64(h)*hour, start + int64(h+1)*hour}, facts...)
			part.Days = []Day{{Date: start/secondsPerDay + int64(h/24), Series: uint32(h + 1), Metered: Traffic{Polls: 1000}}}
			parts = append(parts, part)
		}
	}
	return parts, truth
}

func TestMergedAndFoldedBooksAreRightOrUnknown(t *testing.T) {
	for seed := range uint64(12) {
		random := rand.New(rand.NewPCG(seed, 0))
		shape := [][2]int{{40, 4}, {200, 12}, {8, 700}}[seed%3] // only the first fits
		parts, truth := drawParts(random, shape[0], shape[1])
		wantBytes := int64(1000 * len(parts))
		isWatched := Book{}
		for _, part := range parts {
			isWatched = isWatched.Merge(newWatchedBook(part.Series[0].Interval))
		}

		// Each part arrives twice, in any order, and some arrive together across a gap.
		parts = slices.Concat(parts, parts)
		random.Shuffle(len(parts), func(i, j int) { parts[i], parts[j] = parts[j], parts[i] })
		var book Book
		for batch := range slices.Chunk(parts, 7) {
			var upload Book
			for _, part := range batch {
				upload = upload.Merge(part)
			}
			book = reencode(t, book.Merge(reencode(t, upload)))
		}

		if got := sumSeries(book.Days).sum(); got != wantBytes {
			t.Errorf("seed %d: the days have %d bytes, want %d", seed, got, wantBytes)
		}
		known := 0
		for range 2000 {
			h, repo, image := random.IntN(shape[0]), random.IntN(shape[1]), 1+random.IntN(3)
			second := start + int64(h)*hour + []int64{0, hour - 1}[random.IntN(2)]
			want := map[bool]string{true: admin.LogbookYes, false: admin.LogbookNo}[truth[h][repo] == image]
			if !isWatched.Served.findPeriod(second).contains(second) {
				want = admin.LogbookUnknown
			}

			got := book.locateImage(fmt.Sprint("app-", repo), nameImage(image), second).Served
			if got != want && (got != admin.LogbookUnknown || seed%3 == 0) {
				t.Fatalf("seed %d: image %d of app-%d in hour %d is %q, want %q", seed, image, repo, h, got, want)
			}
			if got != admin.LogbookUnknown {
				known++
			}
		}
		if known < 50 {
			t.Errorf("seed %d: only %d of 2000 answers are known", seed, known)
		}
	}
}

func TestKnownTimesAreNeverOverwritten(t *testing.T) {
	first := Fact{Repo: "app", Tag: "stable", Image: nameImage(1)}
	second := Fact{Repo: "app", Tag: "stable", Image: nameImage(2)}
	book := newWatchedBook(Interval{100, 200}, first).Merge(newWatchedBook(Interval{300, 400}, first))
	book = book.Merge(newWatchedBook(Interval{150, 450}, second))

	for at, want := range map[int64]string{99: "unknown", 100: "yes", 199: "yes", 200: "no", 299: "no", 300: "yes", 400: "no", 450: "unknown"} {
		if got := book.locateImage("app", first.Image, at).Served; got != want {
			t.Errorf("the first image at %d is %q, want %q", at, got, want)
		}
	}
}

// newBusyBook has 450 days with all kinds of bytes, weekly releases of eight tags, and a tag and a pod that change every hour.
func newBusyBook() Book {
	random := rand.New(rand.NewPCG(1, 0))
	drawTraffic := func(day int) Traffic {
		repos := map[string]int64{fmt.Sprint("ship/app-", day%8): random.Int64N(1 << 30)}
		return Traffic{1<<30 + random.Int64N(1<<40), random.Int64N(1 << 40), random.Int64N(1 << 40), repos}
	}

	whole := Interval{start, start + 450*secondsPerDay}
	b := newWatchedBook(whole)
	b.Ran = b.Served
	for day := range 450 {
		for series := range uint32(2) {
			b.Days = append(b.Days, Day{start/secondsPerDay + int64(day), 1 + series, drawTraffic(day), drawTraffic(day)})
		}
	}
	addSpans := func(t *Timeline, repo, tag string, length int64) {
		for i := int64(0); start+i*length < whole.Until; i++ {
			held := Interval{start + i*length, start + (i+1)*length}
			t.Spans = append(t.Spans, Span{Fact{repo, tag, nameImage(int(i + 1)), Present}, held.intersect(whole)})
		}
	}
	for app := range 8 {
		addSpans(&b.Served, fmt.Sprint("ship/app-", app), "stable", 7*secondsPerDay)
	}
	addSpans(&b.Served, "ship/ci", "latest", hour)
	addSpans(&b.Ran, "ship/crash", "", hour)
	addSpans(&b.Ran, "ship/app-0", "", 7*secondsPerDay)
	return b
}

func TestFullBookKeeps400DaysAndItsReleases(t *testing.T) {
	busy := newBusyBook()
	book := reencode(t, busy)
	t.Logf("the book has %d of at most %d bytes", len(book.Encode()), MaxSize)
	if file := os.Getenv("FULL_LOGBOOK"); file != "" { // for edge-scale.sh
		if err := os.WriteFile(file, book.Encode(), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	dates := groupByDate(book.Days)
	if len(dates) != KeptDays {
		t.Fatalf("the book has %d days, want %d", len(dates), KeptDays)
	}
	for i, exact := range groupByDate(busy.Days)[450-KeptDays:] {
		if got, want := sumSeries(dates[i]).sum(), sumSeries(exact).sum(); got > want || got < want-want/10_000 {
			t.Fatalf("day %d has %d bytes, want %d within 0.01 %%", i, got, want)
		}
	}

	for week := range 450 / 7 {
		at := start + int64(week)*7*secondsPerDay
		if got := book.locateImage("ship/app-0", nameImage(week+1), at); got.Served != "yes" || got.Ran != "yes" {
			t.Fatalf("what changes every hour has pushed out the release of week %d: %+v", week, got)
		}
	}
	if got := book.locateImage("ship/ci", nameImage(1), start).Served; got != admin.LogbookUnknown {
		t.Errorf("a folded release is %q, want unknown", got)
	}
	if got := book.locateImage("ship/crash", nameImage(1), start).Ran; got != admin.LogbookUnknown {
		t.Errorf("a folded pod is %q, want unknown", got)
	}

	if again := book.Merge(busy).Fold(); sumSeries(again.Days).sum() > sumSeries(busy.Days[100:]).sum() {
		t.Error("entries that arrive again count twice in folded days")
	}
}

func TestBookOfExtremesKeepsItsSize(t *testing.T) {
	var b Book
	for i := range int64(900) {
		repo := fmt.Sprint(i, strings.Repeat("x", 200))
		held := Interval{i << 25, i<<25 + 1<<24}
		traffic := Traffic{maxBytes, maxBytes, maxBytes, map[string]int64{repo: maxBytes}}

		b.Days = append(b.Days, Day{i * 800, uint32(i + 1), traffic, traffic})
		b.Served.Periods = append(b.Served.Periods, Period{Interval: held})
		b.Served.Spans = append(b.Served.Spans, Span{Fact{repo, strings.Repeat("t", 128), nameImage(1), Present}, held})
		b.Series = []Series{{1, held}}
	}
	b.Ran = b.Served
	reencode(t, b) // Decode refuses more than MaxSize
}

func TestAfterReturnsWhatIsLacking(t *testing.T) {
	fact := Fact{Repo: "app", Tag: "stable", Image: nameImage(1)}
	book := newWatchedBook(Interval{1000, 2000}, fact)
	setBack := newWatchedBook(Interval{500, 600}, fact)
	setBack.Series[0].ID = 2

	for _, row := range []struct {
		name string
		book Book
		mark string
		from int64
	}{
		{"a known entry", book, "1-1500", 1500},
		{"no mark", book, "", 1000},
		{"the series of another machine", book, "9-1500", 1000},
		{"a malformed mark", book, "1-x", 1000},
		{"a later series with an earlier time", book.Merge(setBack), "1-1500", 500},
	} {
		part := row.book.After(row.mark)
		if got := part.Served.findPeriod(0).From; got != row.from || part.Mark() != row.book.Mark() {
			t.Errorf("%s: the part begins at %d with the mark %s, want %d and %s", row.name, got, part.Mark(), row.from, row.book.Mark())
		}
	}
}

func FuzzDecode(f *testing.F) {
	small, _ := drawParts(rand.New(rand.NewPCG(1, 0)), 5, 2)
	known := small[0].Merge(small[len(small)-1])
	known.Ran = known.Served
	known.Days[0].Unmetered = Traffic{Pins: 1 << 30, Repos: map[string]int64{"app": 5}}
	f.Add(known.Encode())
	f.Add(Book{}.Encode())

	f.Fuzz(func(t *testing.T, encoded []byte) {
		book, err := Decode(encoded)
		if err != nil {
			return
		}
		for _, b := range []Book{book, known.Merge(book), book.Merge(known), book.After(known.Mark())} {
			b = reencode(t, b)
			b.listEntries()
			b.listDays()
			b.locateImage("app-0", nameImage(1), start)
		}
	})
}
