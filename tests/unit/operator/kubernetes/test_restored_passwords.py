"""A User adopts its Secret after a restore that drops UIDs and owners."""

import pytest
from tests.harness.operator.kubernetes.builders import blueprint_of_spec
from tests.harness.operator.kubernetes.fake_api import FakeApi
from tests.virtual.async_plugin import run_with
from tests.virtual.virtual_run import run_with_virtual_threads

from strandline_cluster.model import USER, User, new_object
from strandline_cluster.stores.kubernetes_api import Denied
from strandline_operator.controller.users.user_passwords import Connection, ForeignSecretError, sync_password
from strandline_operator.kubernetes.client import KubernetesClient
from strandline_operator.kubernetes.objects import credentials_secret
from strandline_operator.kubernetes.passwords import SecretPasswords

pytestmark = run_with(run_with_virtual_threads)


SECRET = "/api/v1/namespaces/shop/secrets/alice"
CONNECTION = Connection("demo:9093", "SASL_SSL")


class OpenShiftApi(FakeApi):
    async def _patch(self, path, content, content_type):
        if "ownerReferences" in content["metadata"]:
            raise Denied(403, "cannot set an ownerRef on a resource you can't delete")
        return await super()._patch(path, content, content_type)


def user(uid, name="alice"):
    spec = {"clusterRef": {"name": "demo"}, "authentication": {"type": "scram-sha-512"}}
    obj = new_object(USER, name, spec, uid=uid)
    obj["metadata"]["namespace"] = "shop"
    return User.from_object(obj)


@pytest.mark.parametrize("server", [FakeApi, OpenShiftApi])
async def test_the_password_survives_restores_but_not_a_new_user(server):
    api = server()
    passwords = SecretPasswords(KubernetesClient(api))
    await sync_password(passwords, user("original"), CONNECTION, None)
    password = await passwords.read(user("original"))
    for uid in ("first restore", "second restore"):
        backup = await api.remove(SECRET)
        del backup["metadata"]["uid"]
        backup["metadata"].pop("ownerReferences", None)
        await api.put(SECRET, backup)
        assert await passwords.read(user(uid)) == password
        assert ("ownerReferences" in api.objects[SECRET]["metadata"]) == (server is FakeApi)
        with pytest.raises(ForeignSecretError):
            await passwords.read(user("successor"))


async def test_a_user_does_not_adopt_the_clusters_credentials():
    client = KubernetesClient(FakeApi())
    secret = await client.create(credentials_secret(blueprint_of_spec({})))
    with pytest.raises(ForeignSecretError):
        await SecretPasswords(client).read(user("u1", secret["metadata"]["name"]))
