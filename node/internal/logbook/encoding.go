package logbook

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// An encoded book has its format, and then the series, the days and the two timelines. Each list begins with its length.
// Numbers are varints, and most times are differences from the one before.
const format = 1

const (
	imageBytes   = 6
	maxNameBytes = 512 // of a repository with a tag

	// A count has either all its bits, or roundedBits and an exponent.
	countIsRounded = 1
	exponentBits   = 5
)

// The flags of a day follow one bit for each of its six counts that is not zero.
const (
	dayHasNewSeries = 1 << (6 + iota)
	dayHasRepos
)

const (
	periodIsPartial = 1 << iota
	periodIsBySiteClock
	periodFlagBits = iota
)

// The flags of a span follow its State.
const (
	spanStateMask   = 3
	spanHasNewImage = 4
	spanHasNoImage  = 8
)

var errMalformed = errors.New("the logbook is malformed, too large, or from a later version")

// Encode returns the stored and transmitted form of b. After Fold, it has at most MaxSize bytes.
func (b Book) Encode() []byte {
	out := appendNumber([]byte{format}, len(b.Series))
	for _, s := range b.Series {
		out = binary.BigEndian.AppendUint32(out, s.ID)
		out = appendNumber(out, s.From)
		out = appendNumber(out, s.Until-s.From)
	}
	out = appendDays(out, b.Days)
	out = appendTimeline(out, b.Served)
	return appendTimeline(out, b.Ran)
}

func appendNumber[T int | int64](out []byte, n T) []byte { return binary.AppendUvarint(out, uint64(n)) }

func appendCount(out []byte, n int64) []byte {
	if exponent := countExtraBits(n); exponent > exponentBits && roundCount(n) == n {
		return appendNumber(out, (n>>exponent<<exponentBits|int64(exponent))<<1|countIsRounded)
	}
	return appendNumber(out, n<<1)
}

// appendName omits the beginning that name shares with the one before.
func appendName(out []byte, name, before string) []byte {
	shared := 0
	for shared < min(len(name), len(before)) && name[shared] == before[shared] {
		shared++
	}
	out = appendNumber(out, shared)
	out = appendNumber(out, len(name)-shared)
	return append(out, name[shared:]...)
}

func (d *Day) listCounts() [6]*int64 {
	return [6]*int64{&d.Metered.Pins, &d.Metered.Pulls, &d.Metered.Polls, &d.Unmetered.Pins, &d.Unmetered.Pulls, &d.Unmetered.Polls}
}

func appendDays(out []byte, days []Day) []byte {
	out, repos := appendRepositories(out, days)
	out = appendNumber(out, len(days))

	var before Day
	for _, d := range days {
		out = appendNumber(out, d.Date-before.Date)
		flags := len(out)
		out = append(out, 0)

		if d.Series != before.Series {
			out[flags] |= dayHasNewSeries
			out = binary.BigEndian.AppendUint32(out, d.Series)
		}
		for i, count := range d.listCounts() {
			if *count != 0 {
				out[flags] |= 1 << i
				out = appendCount(out, *count)
			}
		}
		if len(d.Metered.Repos)+len(d.Unmetered.Repos) > 0 {
			out[flags] |= dayHasRepos
			out = appendShares(out, d.Metered.Repos, repos)
			out = appendShares(out, d.Unmetered.Repos, repos)
		}
		before = d
	}
	return out
}

// appendRepositories appends the sorted names that days refer to, and returns them too.
func appendRepositories(out []byte, days []Day) (_ []byte, repos []string) {
	all := map[string]int64{}
	for _, d := range days {
		maps.Copy(all, d.Metered.Repos)
		maps.Copy(all, d.Unmetered.Repos)
	}
	repos = slices.Sorted(maps.Keys(all))

	out = appendNumber(out, len(repos))
	before := ""
	for _, repo := range repos {
		out = appendName(out, repo, before)
		before = repo
	}
	return out, repos
}

func appendShares(out []byte, shares map[string]int64, repos []string) []byte {
	out = appendNumber(out, len(shares))
	for _, repo := range slices.Sorted(maps.Keys(shares)) {
		index, _ := slices.BinarySearch(repos, repo)
		out = appendNumber(out, index)
		out = appendCount(out, shares[repo])
	}
	return out
}

func appendTimeline(out []byte, t Timeline) []byte {
	out = appendNumber(out, len(t.Periods))
	var end int64
	for _, p := range t.Periods {
		gapAndFlags := (p.From - end) << periodFlagBits
		if p.IsPartial {
			gapAndFlags |= periodIsPartial
		}
		if p.IsBySiteClock {
			gapAndFlags |= periodIsBySiteClock
		}
		out = appendNumber(out, gapAndFlags)
		out = appendNumber(out, p.Until-p.From)
		end = p.Until
	}

	byName := map[string][]Span{}
	for _, s := range t.Spans {
		name := s.Repo + ":" + s.Tag
		byName[name] = append(byName[name], s)
	}
	out = appendNumber(out, len(byName))
	before := ""
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		out = appendName(out, name, before)
		out = appendSpans(out, byName[name], t.findPeriod(0).From)
		before = name
	}
	return out
}

// appendSpans sorts and appends the spans of one name. Their times count from start.
func appendSpans(out []byte, spans []Span, start int64) []byte {
	slices.SortFunc(spans, func(a, b Span) int {
		return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.Until, b.Until), compareFacts(a.Fact, b.Fact))
	})
	out = appendNumber(out, len(spans))

	before := Span{Interval: Interval{Until: start}}
	for _, s := range spans {
		switch s.Image {
		case "":
			out = append(out, byte(s.State)|spanHasNoImage)
		case before.Image:
			out = append(out, byte(s.State))
		default:
			var image [imageBytes]byte
			_, _ = hex.Decode(image[:], []byte(s.Image)) // it is the beginning of a valid digest
			out = append(out, byte(s.State)|spanHasNewImage)
			out = append(out, image[:]...)
		}
		out = binary.AppendVarint(out, s.From-before.Until)
		out = appendNumber(out, s.Until-s.From)
		before = s
	}
	return out
}

// Decode parses and validates the result of Encode, which may come from a hostile site.
func Decode(encoded []byte) (Book, error) {
	if len(encoded) == 0 || len(encoded) > MaxSize || encoded[0] != format {
		return Book{}, errMalformed
	}
	d := &decoder{rest: encoded[1:]}

	var b Book
	for range d.readNumber(maxSeries) {
		s := Series{ID: binary.BigEndian.Uint32(d.readBytes(4))}
		s.From = d.readNumber(maxTime)
		s.Until = s.From + d.readNumber(maxTime-s.From)
		d.require(s.ID != 0)
		b.Series = append(b.Series, s)
	}
	b.Days = d.readDays()
	b.Served = d.readTimeline(servedAllowance)
	b.Ran = d.readTimeline(ranAllowance)

	if d.hasFailed || len(d.rest) > 0 {
		return Book{}, errMalformed
	}
	return b, nil
}

// decoder reads zeros after its first failure, so that all loops end.
type decoder struct {
	rest      []byte
	hasFailed bool
}

func (d *decoder) require(condition bool) {
	if !condition {
		d.hasFailed = true
		d.rest = nil
	}
}

func (d *decoder) readBytes(n int64) []byte {
	d.require(n <= int64(len(d.rest)))
	if d.hasFailed {
		return make([]byte, n)
	}
	read := d.rest[:n]
	d.rest = d.rest[n:]
	return read
}

func (d *decoder) readNumber(limit int64) int64 {
	n, size := binary.Uvarint(d.rest)
	d.require(size > 0 && limit >= 0 && n <= uint64(limit))
	if d.hasFailed {
		return 0
	}
	d.rest = d.rest[size:]
	return int64(n)
}

// readLength reads the length of a list, whose items take at least two bytes each.
func (d *decoder) readLength() int64 { return d.readNumber(int64(len(d.rest) / 2)) }

// readDifference reads what binary.AppendVarint has written.
func (d *decoder) readDifference() int64 {
	zigzag := d.readNumber(2 * maxTime)
	return zigzag>>1 ^ -(zigzag & 1)
}

func (d *decoder) readCount() int64 {
	code := d.readNumber(maxBytes << 1)
	count := code >> 1
	if code&countIsRounded != 0 {
		mantissa := count >> exponentBits
		d.require(mantissa < 1<<roundedBits)
		count = mantissa << (count & (1<<exponentBits - 1))
	}
	d.require(count <= maxBytes)
	return count
}

// readName also requires that the names ascend.
func (d *decoder) readName(before string) string {
	shared := d.readNumber(int64(len(before)))
	name := before[:shared] + string(d.readBytes(d.readNumber(maxNameBytes-shared)))
	d.require(name > before)
	return name
}

func (d *decoder) readDays() (days []Day) {
	var repos []string
	repo := ""
	for range d.readLength() {
		repo = d.readName(repo)
		d.require(oci.CheckName(repo) == nil)
		repos = append(repos, repo)
	}

	var before Day
	for i := range d.readLength() {
		day := Day{Date: before.Date + d.readNumber(maxTime/secondsPerDay-before.Date), Series: before.Series}
		flags := d.readBytes(1)[0]
		if flags&dayHasNewSeries != 0 {
			day.Series = binary.BigEndian.Uint32(d.readBytes(4))
		}
		for bit, count := range day.listCounts() {
			if flags&(1<<bit) != 0 {
				*count = d.readCount()
			}
		}
		if flags&dayHasRepos != 0 {
			day.Metered.Repos = d.readShares(repos)
			day.Unmetered.Repos = d.readShares(repos)
		}

		isNextSeries := before.Series != 0 && day.Series > before.Series
		d.require(i == 0 || day.Date > before.Date || isNextSeries)
		days = append(days, day)
		before = day
	}
	return days
}

func (d *decoder) readShares(repos []string) (shares map[string]int64) {
	for range d.readNumber(maxReposPerDay) {
		index := d.readNumber(int64(len(repos) - 1))
		if d.hasFailed {
			return nil
		}
		if shares == nil {
			shares = map[string]int64{}
		}
		shares[repos[index]] = d.readCount()
	}
	return shares
}

func (d *decoder) readTimeline(allowance int) (t Timeline) {
	unread := len(d.rest)
	var end int64
	for range d.readNumber(int64(countAllowedPeriods(allowance))) {
		gapAndFlags := d.readNumber(maxTime<<periodFlagBits - 1)
		p := Period{IsPartial: gapAndFlags&periodIsPartial != 0, IsBySiteClock: gapAndFlags&periodIsBySiteClock != 0}
		p.Interval = d.readInterval(end + gapAndFlags>>periodFlagBits)
		t.Periods = append(t.Periods, p)
		end = p.Until
	}

	name := ""
	for range d.readLength() {
		name = d.readName(name)
		repo, tag, _ := strings.Cut(name, ":")
		d.require(oci.CheckName(repo) == nil && (tag == "" || oci.CheckTag(tag) == nil))

		span := Span{Fact{Repo: repo, Tag: tag}, Interval{Until: t.findPeriod(0).From}}
		for range d.readLength() {
			span = d.readSpan(span)
			t.Spans = append(t.Spans, span)
		}
	}
	d.require(unread-len(d.rest) <= allowance)
	return t
}

func (d *decoder) readSpan(before Span) Span {
	s := before
	flags := d.readBytes(1)[0]
	s.State = State(flags & spanStateMask)
	switch {
	case flags&spanHasNoImage != 0:
		s.Image = ""
	case flags&spanHasNewImage != 0:
		s.Image = hex.EncodeToString(d.readBytes(imageBytes))
	}
	d.require(s.State == Unknown || (s.State < Unknown && s.Image != ""))

	s.Interval = d.readInterval(before.Until + d.readDifference())
	return s
}

// readInterval reads the length of an interval, which must not be empty.
func (d *decoder) readInterval(from int64) Interval {
	d.require(from >= 0)
	length := d.readNumber(maxTime - from)
	d.require(length > 0)
	return Interval{from, from + length}
}
