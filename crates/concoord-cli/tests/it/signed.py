"""Signs the requests on standard input as botocore does, and prints the signatures."""

import hashlib
import json
import re
import sys

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

for asked in json.load(sys.stdin):
    auth = SigV4Auth(Credentials(asked["id"], asked["secret"]), "route53", "us-east-1")
    names = re.search("SignedHeaders=([^,]+)", asked["headers"]["authorization"])[1].split(";")
    headers = {name: asked["headers"][name] for name in names}
    headers["x-amz-content-sha256"] = hashlib.sha256(asked["body"].encode()).hexdigest()
    request = AWSRequest(asked["method"], asked["url"], headers, asked["body"].encode())
    request.context["timestamp"] = headers["x-amz-date"]
    text = auth.string_to_sign(request, auth.canonical_request(request))
    sys.stdout.write(auth.signature(text, request) + "\n")
