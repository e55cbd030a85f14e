package node

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/node/durable"
)

// expiryMarkFile holds an auth.ExpiryMark, which keeps expired accounts expired after a boot with a
// clock in the past. It is written only when an account expires.
const expiryMarkFile = "expired.json"

func (n *Node) loadAccountExpiryMark() (mark auth.ExpiryMark) {
	b, err := os.ReadFile(n.dataDir.Path(expiryMarkFile))
	if err == nil {
		err = json.Unmarshal(b, &mark)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.log.Warn("ignoring the record of expired accounts", "file", expiryMarkFile, "error", err)
	}
	return mark
}

func (n *Node) saveAccountExpiryMark(context.Context) {
	mark, hasChanged := n.auth.MarkExpiredAccounts()
	if !hasChanged {
		return
	}
	b, err := json.Marshal(mark)
	if err == nil {
		err = durable.WriteFile(n.dataDir.Path(expiryMarkFile), b)
	}
	if err != nil {
		n.log.Warn("could not record that an account has expired; a boot with a wrong clock may accept it again", "error", err)
	}
}
