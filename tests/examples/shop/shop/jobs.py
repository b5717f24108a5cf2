from itsdangerous import URLSafeSerializer

from rmqcluster.tasks import secret, task


@task(retries=3, memory="256MB", secrets=["api_key"])
def download_link(order: int, site: str = "https://shop.example") -> str:
    token = URLSafeSerializer(secret("api_key")).dumps(order)
    return f"{site}/download/{token}"
