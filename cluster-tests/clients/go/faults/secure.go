package main

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

const (
	// The clients' folders. The administrator's certificate names the user root, and the guest's names no user.
	administrator = "quorate-cluster/clients/root"
	guest         = "quorate-cluster/clients/guest"
	passwordFile  = administrator + "/password"
)

// How this process's clients reach the cluster. A process has only one run.
var access = struct {
	scheme string
	tls    *tls.Config
	// The JSON gateway accepts no certificate as a login, so HTTP requests use the guest's certificate and a token.
	http  *http.Transport
	token string
}{scheme: "http", http: http.DefaultTransport.(*http.Transport).Clone()}

func memberFolder(number int) string { return "quorate-cluster/members/" + memberName(number) }

// prepareSecureCluster writes the certificates and settings with `quorate init`.
func prepareSecureCluster(program string, peers peerURLs) {
	// The scripts that it writes look for the program by name.
	check(os.Symlink(program, "quorate"), "link to the program")
	check(os.Setenv("PATH", absolute(".")+":"+os.Getenv("PATH")), "set the path")
	script := "quorate init"
	for number := 1; number <= members; number++ {
		hosts := address(number).String()
		if peers == hostNames {
			hosts = hostName(number) + "," + hosts
		}
		script += fmt.Sprintf(" %s=%s", memberName(number), hosts)
	}
	check(shell(script+"; quorate init --add-client guest --no-user").Run(), "prepare the cluster")
	for number := 1; peers == expiringTLS && number <= members; number++ {
		for from, to := range map[string]string{authorityFile: "peer-ca.crt", certificateFile: "peer.crt", keyFile: "peer.key"} {
			check(exec.Command("cp", from, filepath.Join(memberFolder(number), to)).Run(), "install "+from)
		}
	}
	access.scheme, access.tls, access.http.TLSClientConfig = "https", clientTLS(administrator), clientTLS(guest)
}

func secureCommandLine(number int) []string {
	return []string{"sh", memberFolder(number) + "/serve.sh", "--data-dir", absolute(memberName(number) + "/data")}
}

func enableUsers() {
	script := "quorate user add root --interactive=false < " + passwordFile + "; quorate auth enable"
	check(asClient(administrator, script).Run(), "turn on users")
	password, err := os.ReadFile(passwordFile)
	check(err, "read the password")
	login := fmt.Sprintf(`{"name":"root","password":%q}`, strings.TrimSpace(string(password)))
	reply, err := post(clientURL(1)+"/v3/auth/authenticate", login)
	check(err, "log in")
	var session struct{ Token string }
	check(json.Unmarshal(reply, &session), "read the token")
	access.token = session.Token
}

func clientTLS(folder string) *tls.Config {
	files := transport.TLSInfo{TrustedCAFile: folder + "/client-ca.crt", CertFile: folder + "/client.crt", KeyFile: folder + "/client.key"}
	config, err := files.ClientConfig()
	check(err, "load the certificates in "+folder)
	return config
}

// asClient returns a command for the client machine, with the variables that the manual tells people to load.
func asClient(folder, script string) *exec.Cmd { return shell(". " + folder + "/env; " + script) }

func shell(script string) *exec.Cmd {
	command := exec.Command("sh", "-ec", script)
	command.Stderr = log.Writer()
	return command
}

func absolute(path string) string {
	path, err := filepath.Abs(path)
	check(err, "find the current directory")
	return path
}
