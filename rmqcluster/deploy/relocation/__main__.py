"""Rolling update from 0.18.2: that release moves a member by running this package, also in our images."""

import sys
from dataclasses import replace
from functools import partial

from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy import remote
from rmqcluster.deploy.relocation import handover
from rmqcluster.deploy.relocation.transfer import MoveAction, MoveRequest

if __name__ == "__main__":
    request = MoveRequest(MoveAction(sys.argv[2]), identity=parse_json(sys.argv[1]))
    match sys.argv[3:]:
        case [token]:
            request = replace(request, token=token)
        case [address, port, key_file]:
            request = replace(request, address=address, port=int(port), key_file=key_file)
    sys.exit(remote.serve_job(partial(handover.answer, request)))
