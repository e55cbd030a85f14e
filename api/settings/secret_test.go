package settings_test

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/settings"
)

// The tests write an encrypted value as "SECRET:PURPOSE:TEXT". The node's first secret is "new", and its second "old".

func seal(purpose, text string) ([]byte, error) {
	if text == "unsealable" {
		return nil, errInjected
	}
	return []byte("new:" + purpose + ":" + text), nil
}

func unseal(purpose string, sealed []byte) (text string, isCurrent bool, err error) {
	if text, ok := strings.CutPrefix(string(sealed), "new:"+purpose+":"); ok {
		return text, true, nil
	}
	if text, ok := strings.CutPrefix(string(sealed), "old:"+purpose+":"); ok {
		return text, false, nil
	}
	return "", false, errors.New("unknown secret")
}

// encodeSecrets returns a setting with two secrets, and with a field of a later release that a float64 would round.
func encodeSecrets(key, password string) string {
	encode := base64.StdEncoding.EncodeToString
	return fmt.Sprintf(`{"key":%q,"later":{"n":9007199254740993},"password":%q}`, encode([]byte(key)), encode([]byte(password)))
}

// listSecrets lists the secrets of encodeSecrets. The purpose of each is its field, unless its value names none.
func listSecrets(from settings.Reader) (secrets []settings.Secret, err error) {
	records, err := from.List("s/")
	for _, r := range records {
		var fields struct{ Key, Password []byte }
		if err := json.Unmarshal(r.Value, &fields); err != nil {
			return nil, err
		}
		for _, s := range []settings.Secret{{Field: "key", Value: fields.Key}, {Field: "password", Value: fields.Password}} {
			s.Record = r
			if !strings.Contains(string(s.Value), "::") {
				s.Purpose = s.Field
			}
			secrets = append(secrets, s)
		}
	}
	return secrets, err
}

func TestResealChangesOnlyValuesOfTheSecondSecret(t *testing.T) {
	for _, tc := range []struct {
		name                  string
		key, password         string
		wantKey, wantPassword string
		wantErr               error
		wantCommits           int
	}{
		{"both old", "old:key:a", "old:password:b", "new:key:a", "new:password:b", nil, 1},
		{"first current", "new:key:a", "old:password:b", "new:key:a", "new:password:b", nil, 1},
		{"last current", "old:key:a", "new:password:b", "new:key:a", "new:password:b", nil, 1},
		{"both current", "new:key:a", "new:password:b", "new:key:a", "new:password:b", nil, 0},
		{"unknown secret", "lost:key:a", "old:password:b", "lost:key:a", "new:password:b", nil, 1},
		{"not encrypted", "old::a", "old:password:b", "old::a", "new:password:b", nil, 1},
		{"failed encryption", "old:key:a", "old:password:unsealable", "old:key:a", "old:password:unsealable", errInjected, 0},
	} {
		store := newStore("s/a", encodeSecrets(tc.key, tc.password))
		err := settings.Reseal(t.Context(), store, listSecrets, seal, unseal)
		if commits := store.countCalls("change"); !errors.Is(err, tc.wantErr) || commits != tc.wantCommits {
			t.Errorf("%s: Reseal returns %v after %d commits, want %v after %d", tc.name, err, commits, tc.wantErr, tc.wantCommits)
		}
		if got, want := store.content(), "s/a="+encodeSecrets(tc.wantKey, tc.wantPassword); got != want {
			t.Errorf("%s: Reseal leaves %s, want %s", tc.name, got, want)
		}
	}
}

func TestResealKeepsAConcurrentChange(t *testing.T) {
	old := encodeSecrets("old:key:a", "old:password:b")
	store := newStore("s/a", old, "s/b", old)
	store.beforeCommit = func() { store.write("s/b", encodeSecrets("old:key:a", "new:password:changed")) }
	err := settings.Reseal(t.Context(), store, listSecrets, seal, unseal)

	want := "s/a=" + encodeSecrets("new:key:a", "new:password:b") + " s/b=" + encodeSecrets("new:key:a", "new:password:changed")
	if got := store.content(); got != want || err != nil {
		t.Errorf("Reseal during a change of a password returns %v and leaves %s, want %s", err, got, want)
	}
	if a, b := store.records["s/a"].Revision, store.records["s/b"].Revision; a != b {
		t.Errorf("Reseal writes the settings at the revisions %d and %d, want one commit", a, b)
	}
}

func TestResealCommitsNothingAfterAFailedRead(t *testing.T) {
	for name, list := range map[string]func(settings.Reader) ([]settings.Secret, error){
		"incomplete list": func(from settings.Reader) ([]settings.Secret, error) {
			secrets, _ := listSecrets(from)
			return secrets, errInjected
		},
		"setting that is no object": func(from settings.Reader) ([]settings.Secret, error) {
			secrets, err := listSecrets(from)
			damaged := secrets[0]
			damaged.Record = settings.Record{Key: "s/b", Value: []byte("[]")}
			return append(secrets, damaged), err
		},
	} {
		store := newStore("s/a", encodeSecrets("old:key:a", "old:password:b"))
		err := settings.Reseal(t.Context(), store, list, seal, unseal)
		if commits := store.countCalls("change"); err == nil || commits != 0 {
			t.Errorf("%s: Reseal returns %v after %d commits, want an error and none", name, err, commits)
		}
	}
}
