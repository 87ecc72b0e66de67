#![allow(clippy::print_stdout, reason = "the example prints its results")]
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = quorate_client::Client::from_env().await?;
    let key = "example/greeting";
    let mut changes = client.watch(key).await?;
    client.set(key, "hello").await?;
    let swapped = client.compare_and_swap(key, "hello", "goodbye").await?;
    println!("swapped: {swapped}");
    for _ in 0..2 {
        let pair = changes.next().await.ok_or("the watch ended")??.into_pair();
        println!("revision {}: {}", pair.mod_revision, pair.value_str()?);
    }
    Ok(())
}
