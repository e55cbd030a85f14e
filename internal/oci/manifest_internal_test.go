package oci

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"
)

// FuzzDuplicateKeys compares the byte scanner with a check that uses the standard tokenizer.
func FuzzDuplicateKeys(f *testing.F) {
	for _, seed := range []string{
		`{}`, `null`, `{"a":1,"A":2}`, `{"x":{"a":1,"A":2}}`, `{"x":[{"a":1},{"a":1}]}`, `{"x":{"a":1,"\u0061":2}}`,
		`{"a":"\":{","b":"}\\","a" : 1}`, `{"a":{"b":1},"b":2}`, `{"a":{"b":1},"a":2}`, `{"\ud800":1,"\ufffd":2}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		if !utf8.Valid(body) || json.Unmarshal(body, &struct{}{}) != nil {
			return // ParseManifest rejects these first
		}
		dec := json.NewDecoder(bytes.NewReader(body))
		dec.UseNumber()
		if got, want := checkDuplicateKeys(body), checkDuplicateKeysInValue(dec, foldCase); (got == nil) != (want == nil) {
			t.Errorf("%s: %v, want %v", body, got, want)
		}
	})
}

// checkDuplicateKeysInValue consumes one JSON value and checks all objects in it. normalizeKey
// applies only to the keys of the outermost object.
func checkDuplicateKeysInValue(dec *json.Decoder, normalizeKey func(string) string) error {
	token, err := dec.Token()
	if err != nil {
		return err
	}
	open, ok := token.(json.Delim)
	if !ok {
		return nil
	}
	var seen map[string]bool
	for dec.More() {
		if open == '{' {
			if seen == nil {
				seen = map[string]bool{}
			}
			token, err := dec.Token()
			if err != nil {
				return err
			}
			key := normalizeKey(token.(string)) // an object key is always a string
			if seen[key] {
				return fmt.Errorf("the key %.100q appears twice", key)
			}
			seen[key] = true
		}
		if err := checkDuplicateKeysInValue(dec, strings.Clone); err != nil {
			return err
		}
	}
	_, err = dec.Token() // consume the closing bracket
	return err
}
