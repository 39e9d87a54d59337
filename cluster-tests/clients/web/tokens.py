"""A token server for a registry: tokens.py PORT CERTIFICATE. It writes the certificate that the registry trusts. The user alice with the
password secret may do everything. Others may only pull from the repositories in public/."""

import base64
import datetime
import http.server
import json
import sys
import time
import urllib.parse

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

KEY = rsa.generate_private_key(public_exponent=65537, key_size=2048)
NAME = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "tokens")])
NOW = datetime.datetime.now(datetime.UTC)
DAY = datetime.timedelta(days=1)
CERTIFICATE = (
    x509.CertificateBuilder(NAME, NAME, KEY.public_key(), 1, NOW - DAY, NOW + DAY)
    .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    .sign(KEY, hashes.SHA256())
)
with open(sys.argv[2], "wb") as file:
    file.write(CERTIFICATE.public_bytes(serialization.Encoding.PEM))
CHAIN = [base64.b64encode(CERTIFICATE.public_bytes(serialization.Encoding.DER)).decode()]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        # containerd tries OAuth first, and falls back to GET after this status.
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_error(404)

    def do_GET(self):
        asked = urllib.parse.parse_qs(urllib.parse.urlparse(self.path).query)
        is_known = self.headers.get("Authorization") == "Basic " + base64.b64encode(b"alice:secret").decode()
        access = []
        for scope in asked.get("scope", []):
            kind, name, actions = scope.split(":")
            granted = [action for action in actions.split(",") if is_known or (action == "pull" and name.startswith("public/"))]
            access.append({"type": kind, "name": name, "actions": granted})
        now = int(time.time())
        claims = {"iss": "tokens", "sub": "alice" if is_known else "", "aud": asked["service"][0], "access": access}
        claims |= {"iat": now, "nbf": now - 10, "exp": now + 300, "jti": str(time.time_ns())}
        token = jwt.encode(claims, KEY, "RS256", headers={"x5c": CHAIN})
        body = json.dumps({"token": token, "expires_in": 300}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
