// Choria's own library as a peer for tests: it makes the tokens that we read, and reads those that we make.
package main

import (
	"crypto/ecdh"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/choria-io/tokens"
)

const usage = `usage: choria-peer VERB ARGUMENTS
  provisioning KEY_FILE VALIDITY          print a provisioning token
  chain ORG_SEED SEED VALIDITY PERMITTED  print a chain issuer's token
  verify KEY_FILE TOKEN                   print a server JWT's claims
  break SEED PART TOKEN                   damage part 0 or 1 of its chain signature, and sign it again
  decrypt                                 print an X25519 key, then read an encrypted key and print it`

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func fromSeed(seed string) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(must(hex.DecodeString(seed)))
}

func provisioning(keyFile, validity string) string {
	claims := must(tokens.NewProvisioningClaims(true, true, "broker-token", "user", "broker-password",
		[]string{"nats://broker.example.org:4222"}, "", "", "", "choria", "", must(time.ParseDuration(validity))))
	return must(tokens.SignTokenWithKeyFile(claims, keyFile))
}

func chain(orgSeed, seed, validity, permitted string) string {
	permissions := &tokens.ClientPermissions{ServerProvisioner: must(strconv.ParseBool(permitted))}
	claims := must(tokens.NewClientIDClaims("up=provisioner", nil, "choria", nil, "", "",
		must(time.ParseDuration(validity)), permissions, fromSeed(seed).Public().(ed25519.PublicKey)))
	check(claims.AddOrgIssuerData(fromSeed(orgSeed)))
	return must(tokens.SignToken(claims, fromSeed(orgSeed)))
}

func breakChain(seed, part, token string) string {
	claims := must(tokens.ParseServerTokenUnverified(token))
	parts := strings.Split(claims.TrustChainSignature, ".")
	forged := hex.EncodeToString(ed25519.Sign(fromSeed(seed), []byte("something else")))
	if part == "0" {
		// The second signature stays correct for the forged first one.
		parts = []string{forged, hex.EncodeToString(ed25519.Sign(fromSeed(seed), []byte(claims.ID+"."+forged)))}
	} else {
		parts[1] = forged
	}
	claims.TrustChainSignature = strings.Join(parts, ".")
	return must(tokens.SignToken(claims, fromSeed(seed)))
}

func decrypt() string {
	own := must(ecdh.X25519().GenerateKey(rand.Reader))
	fmt.Println(hex.EncodeToString(own.PublicKey().Bytes()))
	var key struct{ Pem, EcdhPublic string }
	check(json.NewDecoder(os.Stdin).Decode(&key))
	secret := must(own.ECDH(must(ecdh.X25519().NewPublicKey(must(hex.DecodeString(key.EcdhPublic))))))
	block, _ := pem.Decode([]byte(key.Pem))
	return string(pem.EncodeToMemory(&pem.Block{Type: block.Type, Bytes: must(x509.DecryptPEMBlock(block, secret))}))
}

func main() {
	args := append(os.Args[1:], "", "", "", "", "")
	switch args[0] {
	case "provisioning":
		fmt.Print(provisioning(args[1], args[2]))
	case "chain":
		fmt.Print(chain(args[1], args[2], args[3], args[4]))
	case "verify":
		fmt.Print(string(must(json.Marshal(must(tokens.ParseServerTokenWithKeyfile(args[2], args[1]))))))
	case "break":
		fmt.Print(breakChain(args[1], args[2], args[3]))
	case "decrypt":
		fmt.Print(decrypt())
	default:
		check(fmt.Errorf("%s", usage))
	}
}
