package broker

import (
	"crypto/rand"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"cistern/bridge/auth"
)

var errSCRAM = errors.New("malformed SCRAM message")

// scramExchange is the server side of SCRAM-SHA-512 authentication (RFC 5802), without channel binding:
//
//	client: n,,n=user,r=nonce    server: r=extended nonce,s=salt,i=iterations
//	client: c=biws,r=…,p=proof   server: v=signature
type scramExchange struct {
	user     string
	header   string // GS2 header from the first message
	nonce    string // combined client and server nonce
	messages string // the client's and the server's first messages
	keys     auth.SCRAMKeys
}

// first handles the client's first message and returns the response. lookupKeys looks up a user's keys.
func (s *scramExchange) first(message []byte, lookupKeys func(user string) auth.SCRAMKeys) ([]byte, error) {
	parts := strings.SplitN(string(message), ",", 3) // channel binding, authorization identity, the rest
	if len(parts) < 3 || (parts[0] != "n" && parts[0] != "y") {
		return nil, errSCRAM
	}
	bare := parts[2]
	fields := strings.Split(bare, ",")
	user, hasUser := strings.CutPrefix(fields[0], "n=")
	actsAsOther := parts[1] != "" && parts[1] != "a="+user
	if len(fields) < 2 || !hasUser || actsAsOther {
		return nil, errSCRAM
	}
	nonce, hasNonce := strings.CutPrefix(fields[1], "r=")
	if !hasNonce || nonce == "" {
		return nil, errSCRAM
	}
	s.user = strings.NewReplacer("=2C", ",", "=3D", "=").Replace(user)
	s.header = parts[0] + "," + parts[1] + ","
	s.nonce = nonce + rand.Text()
	s.keys = lookupKeys(s.user)
	response := fmt.Sprintf("r=%s,s=%s,i=%d", s.nonce, base64.StdEncoding.EncodeToString(s.keys.Salt), s.keys.Iterations)
	s.messages = bare + "," + response
	return []byte(response), nil
}

// final handles the client's final message and returns the response. ok is false if the proof is wrong.
func (s *scramExchange) final(message []byte) (response []byte, ok bool, err error) {
	text, proofText, found := strings.Cut(string(message), ",p=")
	proof, proofErr := base64.StdEncoding.DecodeString(proofText)
	hasProof := found && proofErr == nil && len(proof) == sha512.Size
	nonce, bound := strings.CutPrefix(text, "c="+base64.StdEncoding.EncodeToString([]byte(s.header))+",r=")
	// librdkafka before 2.6.1, as shipped in Debian 12, sends the client's part of the nonce twice.
	nonceMatches := bound && strings.HasSuffix(nonce, s.nonce)
	if !hasProof || !nonceMatches {
		return nil, false, errSCRAM
	}
	if s.keys.StoredKey == nil {
		return nil, false, nil
	}
	signed := s.messages + "," + text
	subtle.XORBytes(proof, proof, auth.HMACSHA512(s.keys.StoredKey, signed)) // a valid proof yields the ClientKey
	storedKey := sha512.Sum512(proof)
	if subtle.ConstantTimeCompare(storedKey[:], s.keys.StoredKey) != 1 {
		return nil, false, nil
	}
	signature := auth.HMACSHA512(s.keys.ServerKey, signed)
	return []byte("v=" + base64.StdEncoding.EncodeToString(signature)), true, nil
}
