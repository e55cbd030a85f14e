package node

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

func (n *Node) loadAccountExpiryMark() (mark auth.ExpiryMark) {
	b, err := os.ReadFile(n.dataDir.Path(datadir.ExpiryMarkFile))
	if err == nil {
		err = json.Unmarshal(b, &mark)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		n.log.Warn("ignoring the record of expired accounts", "file", datadir.ExpiryMarkFile, "error", err)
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
		err = durable.WriteWithCopy(n.dataDir.Path(datadir.ExpiryMarkFile), b)
	}
	if err != nil {
		n.log.Warn("could not record that an account has expired; a boot with a wrong clock may accept it again", "error", err)
	}
}
