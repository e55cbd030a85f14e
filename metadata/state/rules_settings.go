package state

import (
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// Limits on settings; sizes are in bytes. They affect the result of applying an entry, so changing
// them requires a new feature level.
const (
	maxSettingKeyLen      = 256
	maxSettingSize        = 256 << 10
	maxSettings           = 10_000
	maxSettingsTotalSize  = 16 << 20 // all keys and values together
	maxSettingsChangeSize = 4 << 20  // keys and values in one entry
)

// applySettings applies the changes and the policies of op, or nothing if one of them is rejected.
func (t *tx) applySettings(op *wire.Settings) (decision, error) {
	if len(op.Policies) == 0 {
		return t.applySettingChanges(op.Changes)
	}
	r, err := loadRoster(t.batch)
	if err != nil {
		return decision{}, err
	}
	c, v := clusterWithPolicies(t.cluster, r.Members, op.Policies...)
	if v != accepted {
		return decision{verdict: v}, nil
	}
	if len(op.Changes) > 0 {
		if outcome, err := t.applySettingChanges(op.Changes); err != nil || outcome.verdict != accepted {
			return outcome, err
		}
	}
	return decision{}, t.setCluster(c)
}

// applySettingChanges writes and deletes settings atomically, provided that each has the expected
// revision.
func (t *tx) applySettingChanges(changes []*wire.Setting) (decision, error) {
	if !areValidSettingChanges(changes) {
		return decision{verdict: badSetting}, nil
	}
	usage := t.settingsUsage
	for _, c := range changes {
		old, known, err := getSetting(t.batch, c.Key)
		if err != nil {
			return decision{}, err
		}
		if c.Revision != nil && *c.Revision != old.revision { // an absent setting has revision 0
			return decision{verdict: revisionMismatch}, nil
		}
		if known {
			usage.add(c.Key, old.value, -1)
		}
		if c.Value != nil {
			usage.add(c.Key, c.Value, 1)
		}
	}
	isSecondBucket, err := t.addsSecondBucket(changes)
	if err != nil {
		return decision{}, err
	}
	if isSecondBucket {
		return decision{verdict: revisionMismatch}, nil
	}
	if usage.count > maxSettings || usage.bytes > maxSettingsTotalSize {
		return decision{verdict: settingsFull}, nil
	}
	for _, c := range changes {
		if err := t.setSetting(c); err != nil {
			return decision{}, err
		}
	}
	t.settingsUsage = usage
	t.settingsChanged = true
	return decision{}, nil
}

// areValidSettingChanges reports whether changes are within the limits and have distinct, valid
// keys.
func areValidSettingChanges(changes []*wire.Setting) bool {
	if len(changes) == 0 || len(changes) > maxSettings {
		return false
	}
	size := 0
	seen := make(map[string]bool, len(changes))
	for _, c := range changes {
		if !isValidSettingKey(c.Key) || len(c.Value) > maxSettingSize || seen[c.Key] {
			return false
		}
		seen[c.Key] = true
		size += len(c.Key) + len(c.Value)
	}
	return size <= maxSettingsChangeSize
}

// CheckChanges returns the error with which malformed changes would be rejected, or nil. It does not
// read the state.
func CheckChanges(changes []*wire.Setting) error {
	if !areValidSettingChanges(changes) {
		return errBadSettings
	}
	return nil
}

// isValidSettingKey reports whether key has a valid length and only printable ASCII characters other
// than space.
func isValidSettingKey(key string) bool {
	if key == "" || len(key) > maxSettingKeyLen {
		return false
	}
	for i := range len(key) {
		if key[i] <= ' ' || key[i] > '~' {
			return false
		}
	}
	return true
}

func (t *tx) setSetting(c *wire.Setting) error {
	if c.Value == nil && strings.HasPrefix(c.Key, BucketSettingPrefix) {
		if err := t.deleteBucketRecords(); err != nil {
			return err
		}
	}
	if c.Value == nil {
		return t.deleteKeys(settingKey(c.Key))
	}
	s := settingRecord{revision: t.progress.index, value: c.Value}
	return t.batch.Set(settingKey(c.Key), s.encode(), nil)
}

// getSetting returns a copy of the setting under key, or the zero value if it does not exist.
func getSetting(r pebble.Reader, key string) (s settingRecord, ok bool, err error) {
	ok, err = get(r, settingKey(key), func(v []byte) (err error) {
		s, err = decodeSetting(v)
		return err
	})
	return s, ok, err
}

// settingsUsage is the number and total size of the stored settings, for enforcing the limits.
type settingsUsage struct{ count, bytes int }

// add counts a setting in (n is 1) or out (n is -1).
func (s *settingsUsage) add(key string, value []byte, n int) {
	s.count += n
	s.bytes += n * (len(key) + len(value))
}

func loadSettingsUsage(r pebble.Reader) (s settingsUsage, err error) {
	err = scanPrefix(r, []byte{keySetting}, func(key, v []byte) (bool, error) {
		one, err := decodeSetting(v)
		s.add(string(key), one.value, 1)
		return true, err
	})
	return s, err
}
