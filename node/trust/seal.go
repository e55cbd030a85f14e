package trust

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
)

// Seal encrypts text with a key derived from the mesh's secret, so that any member can decrypt it.
// purpose is authenticated as associated data, so the result cannot be unsealed for another one.
func (t *Trust) Seal(purpose, text string) ([]byte, error) {
	aead, err := t.keys[0].newSealCipher()
	if err != nil {
		return nil, err
	}
	nonce := make([]byte, aead.NonceSize())
	rand.Read(nonce)
	return aead.Seal(nonce, nonce, []byte(text), []byte(purpose)), nil
}

// Unseal decrypts the result of Seal from any member. current is false if it was sealed with the
// second secret instead of the primary one.
func (t *Trust) Unseal(purpose string, sealed []byte) (text string, current bool, err error) {
	for i, r := range t.keys {
		aead, err := r.newSealCipher()
		if err != nil {
			return "", false, err
		}
		n := aead.NonceSize()
		if len(sealed) < n {
			break
		}
		if b, err := aead.Open(nil, sealed[:n], sealed[n:], []byte(purpose)); err == nil {
			return string(b), i == 0, nil
		}
	}
	return "", false, errors.New("it was encrypted with another secret of the mesh")
}

func (r derivedKeys) newSealCipher() (cipher.AEAD, error) {
	key, err := hkdf.Key(sha256.New, r.operatorKey, nil, "flotilla/1 sealed texts", 32)
	if err != nil {
		return nil, fmt.Errorf("derive key: %w", err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("encrypt: %w", err)
	}
	return cipher.NewGCM(block)
}
