package outbound

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// ProxyError is the status with which a forward proxy has answered in place of the server. Its text has nothing from the
// proxy's URL, which may contain a password.
type ProxyError int

func (e ProxyError) Error() string {
	status := strings.TrimSpace(fmt.Sprint(int(e), " ", http.StatusText(int(e))))
	switch {
	case e == http.StatusProxyAuthRequired:
		return "the proxy has refused with " + status + "; check the login in HTTPS_PROXY or HTTP_PROXY"
	case e >= http.StatusInternalServerError:
		return "the proxy has failed with " + status
	}
	return "the proxy has refused with " + status
}

// checkTunnel replaces the error of net/http for a refused CONNECT, which is only the text of the status.
func checkTunnel(_ context.Context, _ *url.URL, _ *http.Request, resp *http.Response) error {
	if resp.StatusCode != http.StatusOK {
		return ProxyError(resp.StatusCode)
	}
	return nil
}
