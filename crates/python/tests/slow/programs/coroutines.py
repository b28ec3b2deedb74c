import asyncio

from muster import Executor


def cube(number):
    return number**3


async def main():
    loop = asyncio.get_running_loop()
    with Executor(2) as executor:
        print(await asyncio.gather(*(loop.run_in_executor(executor, cube, number) for number in range(5))))


asyncio.run(main())
