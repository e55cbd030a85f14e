package waiting

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A client resolves a version range from the list of tags, and its pull is then the first one, which is served. So the
// list must lack new tags. It has no digests, and a request for each tag would cost too much, so the names age instead.

const (
	namesPrefix = "upstream-listed/"

	// MaxNames and MaxNameLists limit the tags of one repository, and the repositories, whose names can age.
	MaxNames     = 20_000
	MaxNameLists = 500
	// maxNameBytes limits the records of all repositories. Settings of all kinds share 16 MiB.
	maxNameBytes = 4 << 20
	// maxBatches keeps a record within the size of a setting.
	maxBatches = 500
	// idleListTTL is how long a record must have had no new name, beyond the minimum age, before it yields to another.
	idleListTTL = 30 * 24 * time.Hour
)

// nameHash stands for a tag. It is long enough that nobody can make up a tag with the hash of an old one.
type nameHash [8]byte

func hashName(tag string) nameHash {
	sum := sha256.Sum256([]byte(tag))
	return nameHash(sum[:len(nameHash{})])
}

// nameList has the tags that an upstream lists for one repository, the oldest first.
type nameList struct {
	Repo    string      `json:"repo"`
	Batches []nameBatch `json:"batches"`
}

// nameBatch has names that the mesh has known since Seen, or longer.
type nameBatch struct {
	Seen   time.Time `json:"seen"`
	Hashes []byte    `json:"hashes"`
}

func (b nameBatch) listHashes() (hashes []nameHash) {
	for rest := b.Hashes; len(rest) >= len(nameHash{}); rest = rest[len(nameHash{}):] {
		hashes = append(hashes, nameHash(rest))
	}
	return hashes
}

func (l nameList) ageKey(b nameBatch) ageKey {
	return ageKey{Tag: Tag{Repo: l.Repo}, seen: b.Seen.UnixNano()}
}

func nameListID(repo string) string { return digest.FromString(repo).Encoded() }

// readNames returns the recorded names of repo, each with whether it is of age.
func (s *Store) readNames(ctx context.Context, repo string, minAge time.Duration) (map[nameHash]bool, error) {
	list, err := findRow[nameList](s.settings, namesPrefix+nameListID(repo))
	names := map[nameHash]bool{}
	for _, batch := range list.Batches {
		isOfAge := s.ages.measure(ctx, list.ageKey(batch)) >= minAge
		for _, hash := range batch.listHashes() {
			names[hash] = isOfAge
		}
	}
	return names, err
}

func (s *Store) isNameOfAge(ctx context.Context, tag Tag, minAge time.Duration) bool {
	names, _ := s.readNames(ctx, tag.Repo, minAge) // a name that cannot be read is young
	return names[hashName(tag.Name)]
}

// SelectNames returns those of the upstream's tags that clients may see, and records the new ones. The result is valid
// with an error too, which says why some names cannot begin to age. Attachments do not wait.
func (s *Store) SelectNames(ctx context.Context, repo string, tags []string, minAge time.Duration) (shown []string, _ error) {
	known, err := s.readNames(ctx, repo, minAge)
	if err != nil {
		return nil, err
	}
	sightings, err := s.List()
	if err != nil {
		return nil, err
	}

	// A name may be old, while its image is known to be young.
	isWaiting := map[string]bool{}
	for _, one := range sightings {
		if one.Repo == repo && !one.IsListed {
			isWaiting[one.Name] = true
		}
	}

	listed := map[nameHash]bool{}
	isChanged := false
	for _, tag := range tags {
		if oci.AttachedTo(tag) != "" {
			shown = append(shown, tag)
			continue
		}

		hash := hashName(tag)
		listed[hash] = true
		isOfAge, isKnown := known[hash]
		isChanged = isChanged || !isKnown
		if isOfAge && !isWaiting[tag] {
			shown = append(shown, tag)
		}
	}
	for hash := range known {
		isChanged = isChanged || !listed[hash] // withdrawn, so it waits anew if it returns
	}

	if !isChanged {
		return shown, nil
	}
	return shown, s.recordNames(ctx, repo, listed, minAge)
}

// recordNames makes the record of repo have exactly the listed names.
func (s *Store) recordNames(ctx context.Context, repo string, listed map[nameHash]bool, minAge time.Duration) error {
	if len(listed) > MaxNames {
		return ErrFull
	}
	now, err := s.ages.readTime(ctx)
	if err != nil {
		return err
	}

	table := settings.Table[nameList]{Prefix: namesPrefix, Noun: "lists of tags", Max: MaxNameLists}
	err = s.update(ctx, func(p *settings.Plan) error {
		old, err := findRow[nameList](p, namesPrefix+nameListID(repo))
		if err != nil {
			return err
		}

		next := nameList{Repo: repo, Batches: rebuildBatches(old.Batches, listed, now.Latest)}
		if err := makeRoomForNames(p, table, next, now.Earliest.Add(-minAge-idleListTTL)); err != nil {
			return err
		}
		return table.Put(p, nameListID(repo), next)
	})
	if err == nil {
		s.ages.begin(nameList{Repo: repo}.ageKey(nameBatch{Seen: now.Latest}), now)
	}
	return err
}

// rebuildBatches returns the batches without the names that are no longer listed, and with one more for the new names.
func rebuildBatches(old []nameBatch, listed map[nameHash]bool, now time.Time) (batches []nameBatch) {
	isRecorded := map[nameHash]bool{}
	for _, batch := range old {
		kept := nameBatch{Seen: batch.Seen}
		for _, hash := range batch.listHashes() {
			if listed[hash] {
				isRecorded[hash] = true
				kept.Hashes = append(kept.Hashes, hash[:]...)
			}
		}
		batches = append(batches, kept)
	}

	added := nameBatch{Seen: now}
	for hash := range listed {
		if !isRecorded[hash] {
			added.Hashes = append(added.Hashes, hash[:]...)
		}
	}
	batches = slices.DeleteFunc(append(batches, added), func(b nameBatch) bool { return len(b.Hashes) == 0 })

	// The oldest names take the time of the next, which can only make them younger.
	if len(batches) > maxBatches {
		batches[1].Hashes = append(batches[1].Hashes, batches[0].Hashes...)
		batches = batches[1:]
	}
	return batches
}

// makeRoomForNames stages the removal of as many records without a new name since idleBefore as next needs.
func makeRoomForNames(p *settings.Plan, table settings.Table[nameList], next nameList, idleBefore time.Time) error {
	records, err := p.List(namesPrefix)
	if err != nil {
		return err
	}
	encoded, err := json.Marshal(next)
	if err != nil {
		return err
	}

	others := slices.DeleteFunc(records, func(r settings.Record) bool { return r.Key == namesPrefix+nameListID(next.Repo) })
	count := len(others) + 1
	size := len(encoded)
	for _, r := range others {
		size += len(r.Value)
	}
	fits := func() bool { return count <= MaxNameLists && size <= maxNameBytes }

	for i := 0; i < len(others) && !fits(); i++ {
		var other nameList
		if err := json.Unmarshal(others[i].Value, &other); err != nil {
			return err
		}
		if slices.ContainsFunc(other.Batches, func(b nameBatch) bool { return b.Seen.After(idleBefore) }) {
			continue
		}
		if err := table.Delete(p, nameListID(other.Repo)); err != nil {
			return err
		}
		count--
		size -= len(others[i].Value)
	}

	if !fits() {
		return ErrFull
	}
	return nil
}
