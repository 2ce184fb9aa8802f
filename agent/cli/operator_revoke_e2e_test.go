//go:build e2e

package cli

import (
	"fmt"
	"path/filepath"
	"testing"

	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
)

// A gateway refuses to drop an operator as long as that would bring back a user or a password.
func TestRevocationDoesNotReviveUsers(t *testing.T) {
	t.Parallel()
	g := newGateway(t)
	newOperator := func(name string) string {
		key, err := operator.Generate(name)
		await.NoError(t, err)
		await.NoError(t, key.Save(filepath.Join(g.dir, name)))
		return fmt.Sprintf("%q,", key.Public())
	}
	setOperators := func(list string) { g.write("cistern.toml", dirKinds["site"]+"operators = ["+list+"]\n"+listener) }
	anna, ben := newOperator("anna"), newOperator("ben")
	setOperators(anna + ben)
	g.run("site init --key-file site.key --operator-key anna")
	g.start()
	g.run("user add changed --generate --operator-key anna")
	g.run("user add removed --generate --operator-key anna")
	g.run("user add added --generate --operator-key ben")
	g.run("user add changed --generate --operator-key ben")
	g.run("user remove removed --operator-key ben")
	g.stop()

	setOperators(anna)
	g.try("run").wantExit(exitFailed).wantStderr("the users changed, removed:")

	setOperators(anna + ben)
	g.start()
	g.run("user sign --yes --operator-key anna")
	setOperators(anna)
	g.restart()
	g.run("user --json").wantStdout("added").wantNoStdout("removed")
}
