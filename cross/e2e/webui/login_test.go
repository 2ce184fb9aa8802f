package main

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/chromedp/chromedp"

	"cistern/agent/admin"
	"cistern/agent/admin/basicauth"
	"cistern/agent/admin/webui"
	"cistern/agent/api"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/auth/users"
	"cistern/cross/internal/rig/rigtest"
)

// TestLogin uses the web UI on a status address with HTTPS and authentication.
func TestLogin(t *testing.T) {
	f := basicauth.Files{PasswordFile: filepath.Join(t.TempDir(), "users")}
	f.CertFile, f.KeyFile = certstest.New(t, "ca").Issue("gateway-1")
	hash, err := users.Hash("secret", false)
	rigtest.Must(t, err)
	rigtest.Must(t, users.Edit(f.PasswordFile, func(f *users.File) error { return f.SetHash("anna", hash) }))
	guard, err := basicauth.Open(f)
	rigtest.Must(t, err)
	p := newPlant(3)
	s := &admin.Server{HTTP: "127.0.0.1:0", Gatherer: p, WebUI: webui.Handler(p), Topics: p.topics(), Auth: guard}
	api.PauseDrain.Handle(s, p.PauseDrain)
	rigtest.Must(t, s.Listen())
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		rigtest.Must(t, <-done)
	})

	b := openURL(t, "https://anna:secret@"+s.Addr().String())
	b.await(`document.querySelector("#devices tbody tr")`)
	clock := eval[string](b, `document.querySelector("#connection").innerText`)
	b.openTab("topics")
	b.do(chromedp.SendKeys(chromedp.CSS("#tail input"), "#"), chromedp.Click(chromedp.CSS("#tail button")))
	b.awaitText("#tail ol", "bremen/line1/")
	b.openTab("overview")
	b.do(chromedp.Click(chromedp.CSS("#drain [name=pause]")), chromedp.Click(chromedp.CSS("#pause .danger")))
	b.awaitText("h1", "The drain is paused")
	b.do(chromedp.Click(chromedp.CSS("#drain [name=resume]")))
	b.await(`document.querySelector("#drain [name=resume]").hidden`)
	b.await(`document.querySelector("#connection").innerText !== "` + clock + `"`)
	b.check()
}
